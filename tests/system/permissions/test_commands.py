import pytest

from serfd.system.permissions.commands import needs_of
from serfd.system.permissions.kinds import Obstacle, Pattern, UnitVerb, Unknown


def needed_to_run(command, arguments):
    return [each for each in needs_of(command, arguments) if not isinstance(each, Unknown)]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ((), []),
        (("haproxy", "-c", "-f", "{}"), []),
        (("/bin/systemctl", "reload", "haproxy"), ["reload haproxy.service"]),
        (("systemctl", "kill", "-s", "USR2", "--kill-who=main", "a"), ["kill a.service"]),
        (("systemctl", "start", "--", "a.timer", "b.c"), ["start a.timer", "start b.c.service"]),
        (("sh", "-ec", "systemctl condrestart a"), ["try-restart a.service"]),
        ("touch x; systemctl reload a&&sleep 1", ["reload a.service"]),
        ("systemctl stop 'a' >/dev/null 2>&1\nrm b", ["stop a.service"]),
        ("if true; then A=1 timeout 5 systemctl stop a; fi", ["stop a.service"]),
        ("flock -w 5 /run/serfd/lock systemctl reload a", ["reload a.service"]),
        ("flock /run/serfd/lock -c 'systemctl reload a'", ["reload a.service"]),
        ("bash -e -o pipefail -c 'systemctl reload a'", ["reload a.service"]),
        ("nice -n 5 timeout -s KILL 5 env -i A=1 systemctl stop a", ["stop a.service"]),
        ("service a status", []),
        ("ls /tmpfiles; cat /dev/null; ssh host ls /tmp; df /home /tmp", []),
        ("echo systemctl stop a", []),
        ("systemctl is-active a || systemctl --user start a", []),
        ("systemctl stop 'a", []),
        ("# Don't restart.\nsystemctl reload a", ["reload a.service"]),
        ("systemctl reload a # and b", ["reload a.service"]),
        ("true;# systemctl stop a; systemctl stop b", []),
        ("# not continued \\\nsystemctl reload a", ["reload a.service"]),
        ("systemctl reload a \\\n# b", ["reload a.service"]),
        ('echo \' # \' " \\" # " \\ # \\# a#b; systemctl reload a', ["reload a.service"]),
        ("echo $# ${#x} ${x%% #*} $(date)#1; systemctl reload a", ["reload a.service"]),
        ('echo "$(printf "deploy #%s" 1)" && systemctl reload a', ["reload a.service"]),
        ('echo "$(echo "$(date) #1")" && systemctl reload a', ["reload a.service"]),
        ('echo "`printf "deploy #%s" 1`"; systemctl reload a', ["reload a.service"]),
        ('echo "${NOTE:-"deploy #1"}"; systemctl reload a', ["reload a.service"]),
        ("echo `date # now`; systemctl reload a", ["reload a.service"]),
        ('echo "$(date)" "${x}" "`date`"; systemctl reload a # `b` "c)}', ["reload a.service"]),
        (("sh", "-c", "systemctl reload a # isn't b"), ["reload a.service"]),
    ],
)
def test_a_command_needs_the_verbs_and_units_that_it_names(command, expected):
    assert [f"{each.verb} {each.name[0]}" for each in needed_to_run(command, {})] == expected


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("systemctl stop $UNIT", "'$UNIT' is not the name of one unit"),
        ("systemctl stop 'web*'", "'web*' is not the name of one unit"),
        ("systemctl enable a", "cannot limit `systemctl enable`"),
        ("sudo systemctl stop a", "sudo does not work"),
        ("service nginx reload", "write `systemctl reload nginx`"),
        ("/etc/init.d/haproxy restart", "write `systemctl restart haproxy`"),
        ("/usr/sbin/nginx -s reload", "write `systemctl reload nginx`"),
        ("pkill -HUP dnsmasq", "cannot signal another user's process"),
        ("killall -0 haproxy", "write `systemctl is-active UNIT`"),
        ("pidof haproxy || exit 2", "ProtectProc=default"),
        (("/usr/lib/nagios/plugins/check_procs", "-C", "haproxy"), "ProtectProc=default"),
        ("timeout 2 /bin/ping -c 1 gateway", "AmbientCapabilities=CAP_NET_RAW"),
        ("echo down | mail -s down root", "send it by SMTP"),
        ("/usr/sbin/sendmail -t", "send it by SMTP"),
        ("/usr/lib/sendmail root", "send it by SMTP"),
        ("ls -l /tmp", "ls sees serfd's own /tmp"),
        ("[ -e /var/tmp/backup.done ] || exit 2", "PrivateTmp=no"),
        ("test -b /dev/sda", "PrivateDevices=no"),
        ("findmnt -O ro /srv", "shows writable file systems as read-only"),
        ("echo $(hostname) >> seen", "ProtectHostname=no"),
        ("fuser 80/tcp", "`ss` for a port"),
        ("docker kill -s HUP haproxy", "needs the engine's socket"),
    ],
)
def test_what_no_rule_can_allow_is_named(command, advice):
    [found] = needed_to_run(command, {})
    assert isinstance(found, Obstacle)
    assert advice in found.advice


@pytest.mark.parametrize(
    ("command", "unknown"),
    [
        ("/usr/local/bin/promote --now", ["/usr/local/bin/promote"]),
        ("/srv/checks/ping", ["/srv/checks/ping"]),
        ("sh -e reload.sh; nginx -t && systemctl reload nginx", ["reload.sh", "nginx"]),
        ("echo 1 > /proc/sys/net/ipv4/ip_forward", ["> /proc/sys/net/ipv4/ip_forward"]),
        ('echo "$(promote)"', ["echo"]),
        ("if test -e x; then echo up >> log 2>&1; sleep 1 >/dev/null; fi", []),
    ],
)
def test_programs_with_unknown_needs_are_named(command, unknown):
    assert [each.name for each in needs_of(command, {}) if isinstance(each, Unknown)] == unknown


def test_an_argument_stands_for_its_pattern():
    pattern = r"v\d{1,3}(\.timer)?"
    assert needed_to_run(("systemctl", "start", "app@{v}"), {"v": pattern}) == [
        UnitVerb("start", ("app@", Pattern(pattern), ".service")),
        UnitVerb("start", ("app@", Pattern(pattern))),
    ]


@pytest.mark.parametrize(
    "pattern", ["(?i)a", "[[:alpha:]]", r"\pL", r"a\z", "[^]a]", "ä", r"\Q.\E"]
)
def test_a_pattern_that_javascript_reads_differently_is_refused(pattern):
    with pytest.raises(ValueError, match="polkit would read the pattern"):
        Pattern(pattern)


@pytest.mark.parametrize(
    "command", ["login 's3cret", "cat <<END\ndon't\nEND", ("sh", "-c", 'login "s3cret')]
)
def test_a_line_that_cannot_be_parsed_is_unknown_and_is_not_quoted(command):
    assert list(needs_of(command, {})) == [Unknown("a command whose quotes serfd cannot parse")]


@pytest.mark.parametrize("command", ["", "# There's nothing to do."])
def test_a_line_without_a_command_needs_nothing(command):
    assert list(needs_of(command, {})) == []
