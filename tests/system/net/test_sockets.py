"""Sockets that are bound before the reactor uses them."""

import grp
import os
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from serfd.base.denials import REMEDY
from serfd.base.errors import ConfigError, UnavailableError
from serfd.system.net.sockets import (
    bind_gossip,
    bind_ip,
    bind_unix,
    find_group,
    resolve_address,
    rpc_address,
)
from serfd.system.net.transport import peer_address
from tests.programs import lacking

HOST = "127.0.0.1"


def bind_tcp(host, port):
    return bind_ip("rpc_addr", host, port, socket.SOCK_STREAM)


def ports(*bound: socket.socket) -> list[int]:
    """Close these sockets, and return their ports."""
    found = [each.getsockname()[1] for each in bound]
    for each in bound:
        each.close()
    return found


def test_gossip_gets_the_same_port_for_tcp_and_udp():
    tcp, udp = bind_gossip(HOST, 0)
    assert (tcp.type, udp.type) == (socket.SOCK_STREAM, socket.SOCK_DGRAM)
    assert not tcp.getblocking()
    assert not udp.getblocking()
    with socket.create_connection(tcp.getsockname(), timeout=10):
        pass  # it listens
    # Large enough for a burst, unless the system allows less.
    assert udp.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= 128 * 1024
    one, same = ports(tcp, udp)
    assert one == same != 0


def test_a_configured_port_is_used(port):
    assert ports(*bind_gossip(HOST, port)) == [port, port]


@pytest.mark.parametrize(
    ("bound", "reached"),
    [("::1", ["::1"]), ("::", [HOST, "::1"]), ("0.0.0.0", [HOST, "::1"]), (HOST, [HOST])],
)
def test_both_wildcard_addresses_accept_ipv4_and_ipv6(bound, reached):
    if not socket.has_dualstack_ipv6():
        pytest.skip("this system has no IPv6")
    tcp, udp = bind_gossip(bound, 0)
    with bind_tcp(bound, 0) as rpc:
        for host in reached:
            for listening in (tcp, rpc):
                address = host, listening.getsockname()[1]
                with socket.create_connection(address, timeout=10) as caller:
                    accepted, peer = listening.accept()
                    accepted.close()
                    assert peer_address(*peer[:2]) == caller.getsockname()[:2]
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            with socket.socket(family, socket.SOCK_DGRAM) as caller:
                caller.connect((host, udp.getsockname()[1]))
                caller.send(b"hello")
                data, source = udp.recvfrom(10)
                assert data == b"hello"
                assert peer_address(*source[:2]) == caller.getsockname()[:2]
    ports(tcp, udp)


@pytest.mark.parametrize(
    ("kind", "name"), [(socket.SOCK_STREAM, "TCP"), (socket.SOCK_DGRAM, "UDP")], ids=["TCP", "UDP"]
)
def test_a_gossip_port_in_use_is_reported_and_no_socket_stays_open(port, kind, name):
    with socket.socket(socket.AF_INET, kind) as taken:
        taken.bind((HOST, port))
        with pytest.raises(ConfigError) as failed:
            bind_gossip(HOST, port)
    assert str(failed.value) == (
        f"cannot listen on {HOST}:{port} ({name}, bind): Address already in use; "
        "another agent may be running"
    )
    ports(*bind_gossip(HOST, port))


def test_an_rpc_port_in_use_is_reported():
    with bind_tcp(HOST, 0) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigError, match=rf"127.0.0.1:{port} \(TCP, rpc_addr\): Address alr"):
            bind_tcp(HOST, port)


@pytest.mark.parametrize("host", ["198.51.100.7", "2001:db8::1"])
def test_an_address_of_another_host_is_reported(host):
    shown = f"[{host}]" if ":" in host else host
    with pytest.raises(ConfigError) as failed:
        bind_gossip(host, 7946)
    assert str(failed.value).startswith(f"cannot listen on {shown}:7946 (TCP, bind): ")
    assert ":" in host or str(failed.value).endswith("; this host has no such address")


@pytest.mark.parametrize("url", ["http://127.0.0.1:7373", "tcp://localhost"])
def test_a_url_is_no_address(url):
    with pytest.raises(UnavailableError, match=r"^rpc_addr must be HOST:PORT, not a URL$"):
        rpc_address(url)


def test_a_port_can_be_reused_immediately_after_connections(port):
    address = (HOST, port)
    tcp, udp = bind_gossip(*address)
    with socket.create_connection(address, timeout=10):
        tcp.setblocking(True)
        accepted, _ = tcp.accept()
        accepted.close()  # this end closes first and stays in TIME_WAIT
    ports(tcp, udp)
    assert ports(*bind_gossip(*address)) == [port, port]


@pytest.mark.parametrize(
    ("shown", "address"),
    [
        ("10.0.0.7", "10.0.0.7"),
        ("::ffff:10.0.0.7", "10.0.0.7"),
        ("fd00::7", "fd00::7"),
        ("::ffff:0:7", "::ffff:0:7"),
    ],
)
def test_an_ipv4_peer_has_an_ipv4_address_on_any_socket(shown, address):
    assert peer_address(shown, 7) == (address, 7)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("127.0.0.9", ("127.0.0.9", 7946)),
        ("127.0.0.1:0", ("127.0.0.1", 0)),
        ("[::1]:65535", ("::1", 65535)),
        (":7000", ("0.0.0.0", 7000)),
    ],
)
def test_an_address_without_a_host_means_all_interfaces(text, found):
    assert resolve_address("bind", text, default_port=7946) == found


@pytest.mark.parametrize(
    ("families", "found"),
    [("64", "192.0.2.4"), ("46", "192.0.2.4"), ("6", "2001:db8::6"), ("4", "192.0.2.4")],
)
def test_a_name_with_ipv4_and_ipv6_addresses_resolves_to_ipv4(monkeypatch, families, found):
    known = {
        "4": (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("192.0.2.4", 0)),
        "6": (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("2001:db8::6", 0, 0, 0)),
    }
    answer = [known[family] for family in families]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *args, **kwargs: answer)
    for key in ("bind", "rpc_addr", "advertise"):
        assert resolve_address(key, "dual:7000", default_port=7946) == (found, 7000)


def test_a_host_name_is_resolved():
    host, _ = resolve_address("bind", "localhost", default_port=7946)
    assert host in ("127.0.0.1", "::1")


@pytest.mark.parametrize("name", ["http-alt", "HTTP-Alt"])
def test_a_service_name_is_resolved(name):
    try:
        port = socket.getservbyname("http-alt", "tcp")
    except OSError:
        lacking("the names of services", "netbase")
    assert resolve_address("bind", f"[::1]:{name}", default_port=7946) == ("::1", port)


@pytest.mark.parametrize(("host", "why"), [("nobody.invalid", ""), ("a" * 64, "invalid host name")])
def test_an_unknown_host_is_reported_with_its_setting(host, why):
    with pytest.raises(ConfigError, match=rf"^advertise: cannot resolve '{host}': {why}"):
        resolve_address("advertise", host, default_port=7946)


@pytest.mark.parametrize(
    ("key", "remedy"), [("bind", 'set interface = "lo"'), ("advertise", "write its address")]
)
def test_an_interface_in_place_of_a_host_gets_its_remedy(key, remedy):
    with pytest.raises(ConfigError, match=f"'lo': it is a network interface; {remedy}"):
        resolve_address(key, "lo:7946", default_port=7946)


@pytest.mark.parametrize("port", ["nobodys-port", "-5", "+5", "²", "\udcff"])
def test_an_unknown_service_is_reported_with_its_setting(port):
    with pytest.raises(ConfigError) as failed:
        resolve_address("rpc_addr", f"127.0.0.1:{port}", default_port=7373)
    assert str(failed.value) == (
        f"rpc_addr: {port!r} is neither a port from 0 to 65535 nor a service that this machine "
        "knows; `getent services` lists all services"
    )


# Unix sockets


@pytest.fixture
def folder():
    """A directory that other users can enter."""
    path = Path(tempfile.mkdtemp(prefix="serfd-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@contextmanager
def as_nobody():
    """Run the block without root's rights, if the tests have them."""
    if os.geteuid():
        yield
        return
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


def bind(path, *, mode=0o600, group=""):
    return bind_unix(str(path), mode=mode, group=group)


def bind_error(path, **options):
    """Try to bind, which must fail, and return the error."""
    with pytest.raises(ConfigError) as failed:
        bind(path, **options)
    return str(failed.value).replace(str(path), "PATH").replace(str(path.parent), "FOLDER")


def other_group():
    """Return a group that a file of this process may have, if possible not the default one."""
    own_groups = os.getgroups() if os.geteuid() else [g.gr_gid for g in grp.getgrall()]
    return grp.getgrgid(next((g for g in own_groups if g != os.getegid()), os.getegid()))


@pytest.mark.parametrize("mode", [0o600, 0o660, 0o666])
@pytest.mark.parametrize("umask", [0, 0o077])
def test_a_unix_socket_has_its_mode_with_any_umask(folder, mode, umask):
    before = os.umask(umask)
    try:
        with bind(folder / "rpc.sock", mode=mode) as bound:
            assert not bound.getblocking()
            assert stat.S_IMODE((folder / "rpc.sock").stat().st_mode) == mode
            with socket.socket(socket.AF_UNIX) as client:
                client.connect(bound.getsockname())  # it listens
        assert os.umask(umask) == umask
    finally:
        os.umask(before)


def test_a_unix_socket_gets_the_group_with_the_given_name(folder):
    group = other_group()
    with bind(folder / "rpc.sock", mode=0o660, group=group.gr_name):
        assert (folder / "rpc.sock").stat().st_gid == group.gr_gid


def test_nobody_can_connect_before_a_unix_socket_has_its_group(folder):
    # The audit hook runs just before the group is changed.
    code = """if True:
        import os, socket, stat, sys
        from serfd.system.net.sockets import bind_unix
        path, group = sys.argv[1:]

        def look(event, args):
            if event == "os.chown":
                with socket.socket(socket.AF_UNIX) as client:
                    mode = stat.S_IMODE(os.stat(path).st_mode)
                    print(oct(mode), os.strerror(client.connect_ex(path)))

        os.umask(0)
        sys.addaudithook(look)
        bind_unix(path, mode=0o640, group=group)
    """
    argv = [sys.executable, "-c", code, folder / "rpc.sock", other_group().gr_name]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert done.stdout == "0o640 Connection refused\n"


def test_the_socket_of_a_dead_daemon_is_replaced(folder):
    bind(folder / "rpc.sock").close()
    old = (folder / "rpc.sock").stat().st_ino, (folder / "rpc.sock").stat().st_ctime_ns
    with bind(folder / "rpc.sock") as bound, socket.socket(socket.AF_UNIX) as client:
        client.connect(bound.getsockname())
        new = (folder / "rpc.sock").stat().st_ino, (folder / "rpc.sock").stat().st_ctime_ns
    assert new != old


TAKEN = (
    "cannot listen on unix:PATH (rpc_addr): Address already in use; another agent may be running"
)


def test_the_socket_of_a_running_daemon_is_not_replaced(folder):
    with bind(folder / "rpc.sock"):
        assert bind_error(folder / "rpc.sock") == TAKEN


def test_the_socket_of_a_daemon_with_a_full_backlog_is_not_replaced(folder):
    with socket.socket(socket.AF_UNIX) as busy, socket.socket(socket.AF_UNIX) as waiting:
        busy.bind(str(folder / "rpc.sock"))
        busy.listen(0)
        waiting.connect(busy.getsockname())
        assert bind_error(folder / "rpc.sock") == TAKEN


def make_file(path):
    path.write_text("precious")


def make_link(path):
    path.symlink_to(path.parent / "elsewhere")


@pytest.mark.parametrize("make", [make_file, make_link, Path.mkdir])
def test_a_file_that_is_not_a_socket_is_not_replaced(folder, make):
    make(folder / "rpc.sock")
    before = (folder / "rpc.sock").lstat()
    assert bind_error(folder / "rpc.sock") == (
        "cannot listen on unix:PATH (rpc_addr): the path is a file that is not a socket; remove "
        "it, or choose another path"
    )
    assert (folder / "rpc.sock").lstat() == before


def test_an_open_socket_of_another_type_is_not_replaced(folder):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
        other.bind(str(folder / "rpc.sock"))
        assert bind_error(folder / "rpc.sock") == (
            "cannot listen on unix:PATH (rpc_addr): a socket already exists there: "
            "Protocol wrong type for socket"
        )


def test_a_missing_directory_is_reported(folder):
    assert bind_error(folder / "none" / "rpc.sock") == (
        "cannot listen on unix:PATH (rpc_addr): No such file or directory; "
        "create the directory FOLDER first"
    )


def test_a_directory_without_write_permission_is_reported(folder):
    folder.chmod(0o555)
    with as_nobody():
        assert bind_error(folder / "rpc.sock") == (
            "cannot listen on unix:PATH (rpc_addr): Permission denied; "
            f"serfd needs permission to create files in FOLDER; {REMEDY}"
        )


def test_a_dead_socket_that_cannot_be_removed_is_reported(folder):
    bind(folder / "rpc.sock", mode=0o666).close()
    folder.chmod(0o555)
    with as_nobody():
        assert bind_error(folder / "rpc.sock") == (
            "cannot listen on unix:PATH (rpc_addr): cannot remove the socket of a process that has "
            "ended: Permission denied"
        )
    folder.chmod(0o755)


@pytest.mark.parametrize("name", ["no-such-group", "nul\0"])
def test_an_unknown_group_is_reported_and_no_socket_is_created(folder, name):
    assert bind_error(folder / "rpc.sock", group=name) == (
        f"rpc_socket_group: there is no group {name!r} on this machine; `getent group` lists "
        "all groups"
    )
    assert list(folder.iterdir()) == []


def test_a_group_of_others_is_reported_and_the_socket_is_removed(folder):
    folder.chmod(0o777)
    own_groups = {os.getegid(), *os.getgroups()}
    foreign = next(group.gr_name for group in grp.getgrall() if group.gr_gid not in own_groups)
    with as_nobody():
        error = bind_error(folder / "rpc.sock", group=foreign)
    assert error == (
        f"rpc_socket_group {foreign!r}: Operation not permitted; the user that runs serfd must "
        "be in that group"
        f"; {REMEDY}"
    )
    assert list(folder.iterdir()) == []


def test_an_empty_group_name_means_no_change():
    assert find_group("") == -1


@pytest.mark.parametrize("bind", [bind_gossip, bind_tcp])
def test_only_the_error_for_gossip_names_advertise(bind):
    with pytest.raises(ConfigError, match="no such address") as failed:
        bind("198.51.100.7", 7946)
    assert ("belongs in advertise" in str(failed.value)) == (bind is bind_gossip)
