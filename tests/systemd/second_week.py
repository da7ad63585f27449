"""The steps of docs/guides/second-week.md, and the registry and ACME server that they need."""

import json
import re

from tests.end_to_end.pages import ADDED, SAVED, Block, blocks
from tests.systemd.machines import Machine
from tests.systemd.whole_site import ADDRESS, DEPLOY_LIMIT, LOAD, Site

PASSWORD = "of-the-registry"
HERE = {
    "10.0.0.": "10.9.0.",
    "host1": "one",
    "host2": "two",
    "host3": "three",
    "nginx:": "shop:",
    "https://acme-v02.api.letsencrypt.org/directory": "https://acme.example.org:14000/dir",
}
"""What the reader writes in place of the page's words."""
WHERE = re.compile(r"\b(?:On|In) (all three hosts|CI|`host\d`(?: and `host\d`)?)[,:]")
"""How the page says where the next commands of a section are typed."""
CHANGED = re.compile(r"`([^`]+)`[^`]*:\s*$")
"""What stands before a diff."""
BLOG_STATUS = "203"
"""The status by which the blog's responses differ from the shop's."""

_PACKAGES, *_STEPS = blocks("guides/second-week.md")
INSTALL = f"""
{_PACKAGES.text}
apt-get install -y --no-install-recommends docker-registry pebble
systemctl disable docker-registry
"""
"""What must be installed before the boot, since the machines then reach no mirror."""

_PROGRAMS = {
    "worker": f'test -n "$DATABASE_URL" || exit 3\ntrap exit TERM; {LOAD} serve 81 & wait',
    "migrate": 'echo "migrating $DATABASE_URL to $RELEASE"; test "$RELEASE" != bad-schema',
}
_IMAGES = {
    **dict.fromkeys(("shop:good", "shop:1.29", "shop:1.30", "shop:bad-schema"), "200"),
    "blog:2.0": BLOG_STATUS,
}
_SERVE = f"""
cd /srv
openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=outside \
    -addext subjectAltName=DNS:registry.example.org,DNS:acme.example.org
python3 -W ignore -c 'from crypt import *; print("shop:" + crypt("{PASSWORD}", METHOD_BLOWFISH))' \
    > htpasswd
systemd-run --unit registry docker-registry serve /srv/registry.json
systemd-run --unit acme -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 \
    pebble -config /srv/pebble.json
"""
_REGISTRY = {
    "version": 0.1,
    "storage": {"filesystem": {"rootdirectory": "/srv/registry"}},
    "http": {"addr": ":443", "tls": {"certificate": "/srv/tls.crt", "key": "/srv/tls.key"}},
    "auth": {"htpasswd": {"realm": "registry", "path": "/srv/htpasswd"}},
}
_PEBBLE = {
    "listenAddress": ":14000",
    "managementListenAddress": ":15000",
    "certificate": "/srv/tls.crt",
    "privateKey": "/srv/tls.key",
    "httpPort": 80,
    "tlsPort": 443,
}
_NAMES = f"""
10.9.0.3 registry.example.org acme.example.org
{ADDRESS} shop.example.org blog.example.org
"""


class SecondWeek:
    """Follows the page on a site. The spare machine is CI, until it becomes the fourth host."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.machines = site.hosts + site.spares
        self.sections: dict[str, list[Block]] = {}
        """The blocks that are still to be followed, by their heading."""
        heading = ""
        for block in [_PACKAGES._replace(text=""), *_STEPS]:
            heading = [heading, *re.findall(r"^#+ (.*)", block.before, re.MULTILINE)][-1]
            self.sections.setdefault(heading, []).append(block)

    def prepare(self) -> None:
        """Set up what the page expects: SSH, names, a registry with images, and an ACME server."""
        one, _, three, _ = self.machines
        key = one.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/*.pub")
        for machine in self.machines:
            machine.write("~/.ssh/authorized_keys", key)
            machine.write("~/.ssh/config", "StrictHostKeyChecking accept-new\n")
            machine.write("/etc/hosts", f"127.0.0.1 localhost {machine.name}{_NAMES}")
        three.write("/srv/registry.json", json.dumps(_REGISTRY))
        three.write("/srv/pebble.json", json.dumps({"pebble": _PEBBLE}))
        three.run(_SERVE)
        three.until(
            "curl -fsS --cacert /srv/tls.crt https://acme.example.org:15000/roots/0 >/srv/ca"
        )
        servers, authority = three.run("cat /srv/tls.crt"), three.run("cat /srv/ca")
        for machine in self.machines:
            machine.write("/etc/docker/certs.d/registry.example.org/ca.crt", servers)
            machine.write("/usr/local/share/ca-certificates/servers.crt", servers)
            machine.write("/usr/local/share/ca-certificates/acme.crt", authority)
            machine.run("update-ca-certificates")
        _publish_images(three)

    def follow(self, heading: str, *, steps: int | None = None) -> str:
        """Do the next `steps` blocks of a section, or all, and return what the commands printed."""
        todo = self.sections[heading][:steps]
        del self.sections[heading][:steps]
        printed = ""
        machines = self.machines[:1]
        for block in todo:
            for where in WHERE.findall(block.before):
                numbers = {"all three hosts": "123", "CI": "4"}.get(where, where)
                machines = [self.machines[int(it) - 1] for it in re.findall(r"\d", numbers)]
            printed += "".join(_do(block, machine) for machine in machines)
        return printed


def _do(block: Block, machine: Machine) -> str:
    text = block.text
    for there, here in HERE.items():
        text = text.replace(there, here)
    if block.language == "sh":
        return machine.run(f"cd; PASSWORD={PASSWORD}\n{text}", limit=DEPLOY_LIMIT)
    if block.language == "diff":
        path = CHANGED.search(block.before)[1]
        machine.write(path, patched(machine.run(f"cat {path}"), text))
    elif file := ADDED.search(block.before):
        machine.write(file[1], machine.run(f"cat {file[1]}") + text)
    else:
        machine.write(SAVED.search(block.before)[1], text)
    return ""


def patched(text: str, diff: str) -> str:
    """Apply a diff of the page, which does not show the comments at the ends of lines."""
    lines = diff.splitlines()
    old = "".join(rf"{re.escape(line[1:])}(?: +#.*)?\n" for line in lines if line[0] != "+")
    new = "".join(f"{line[1:]}\n" for line in lines if line[0] != "-")
    changed, count = re.subn(f"^{old}", lambda _: new, text, flags=re.MULTILINE)
    assert count == 1, f"{diff}does not fit\n{text}"
    return changed


def _publish_images(host: Machine) -> None:
    """Put the images into the registry. The host keeps neither their names nor the password."""
    for name, script in _PROGRAMS.items():
        host.write(f"/app/{name}", f"#!/bin/sh\n{script}\n")
    host.run("chmod +x /app/*; tar -rf /srv/image.tar /app")
    docker = "docker --config /srv/publisher"
    host.until(f"{docker} login -u shop -p {PASSWORD} registry.example.org")
    for image, status in _IMAGES.items():
        changes = (
            f'--change "CMD trap exit TERM; {LOAD} serve 80 0 {status} & wait" '
            f'--change "ENV RELEASE={image.partition(":")[2]}"'
        )
        name = f"registry.example.org/{image}"
        host.run(f"docker import {changes} /srv/image.tar {name}; {docker} push {name}")
    host.run("docker rmi " + " ".join(f"registry.example.org/{image}" for image in _IMAGES))
