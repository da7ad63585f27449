"""`Catalog`: the services of members, both those they declare and those that their tags imply."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from serfd.agent.arguments import checks_arguments
from serfd.agent.view.selection import Selection
from serfd.base.address import is_port, ports_in
from serfd.events import SERVICES_TAG, Instance, Member, Service, Status, derived, health_in

RULE_SETS_MAX = 16
"""The most sets of rules that are kept for reuse while no catalog has them."""


class ServiceRule(NamedTuple):
    """How tags make a service."""

    name: str = ""
    """The service of the members with `tags`; empty: the value of a member's `name_tag`."""
    # For a rule with a `name`: the tags that a member must have, each with a pattern for its value.
    tags: tuple[tuple[str, str], ...] = ()
    name_tag: str = "role"
    port: int = 0
    """0: one instance for each port in `port_tag`."""
    port_tag: str = "port"
    weight_tag: str = ""

    def services(self, name: str, tags: Mapping[str, str]) -> list[Service]:
        """Return the instances on a member with these tags."""
        ports = [self.port] if self.port else ports_in(tags.get(self.port_tag, "")) or [0]
        weight = tags.get(self.weight_tag, "")
        # The member's other tags become those of the instance, as `key=value`.
        used = (self.name_tag, self.port_tag, "health", SERVICES_TAG)
        words = tuple(f"{k}={value}" if value else k for k, value in tags.items() if k not in used)
        return [
            Service(
                id=name if port == ports[0] else f"{name}:{port}",
                name=name,
                port=port,
                tags=words,
                # A weight has the same range as a port, and may also be 0.
                weight=int(weight) if weight == "0" or is_port(weight) else 1,
            )
            for port in ports
        ]


@checks_arguments
class Catalog:
    """Immutable. Case is ignored in the names of services.

    For each name, a member's own declaration comes first, then the first rule with that name, then
    the first `name_tag` with that value.
    """

    LISTED = Selection(statuses=(Status.ALIVE, Status.FAILED))
    """The members in the catalog: one that fails is critical, one that leaves is gone."""

    def __init__(self, rules: Sequence[ServiceRule] = (), failing: Collection[str] = ()) -> None:
        """The critical instances of the services in `failing` are served as a last resort."""
        self._failing = failing
        self._rules = _shared_rules(tuple(rules))
        self.named = dict(self._rules.named)
        """The rules that have a name, by that name in lower case."""
        # A watch keeps its index only while it gets the same function. Names do not depend on
        # `failing`, so all catalogs with these rules offer one function.
        self.names_of = self._rules.names_of  # type: ignore[method-assign]

    def services_of(self, member: Member, name: str = "") -> Sequence[Service]:
        """Return a member's services: all, or those of one name."""
        found = self._rules.services_of(member)
        if self._failing and member.status is Status.ALIVE:
            found = self._with_last_resorts(member, found)
        if not name:
            return found
        return [service for service in found if service.name.lower() == name.lower()]

    def as_served(self, member: Member, name: str = "") -> Member:
        """Return the member as a selection of healthy ones should see it.

        If it is critical but a last resort for this service, its tag `health` is a warning. Without
        `name`, any service counts, unless its tags imply one that has healthy instances elsewhere.
        """
        if not self._failing or health_in(member.tags) != "critical":
            return member
        implied = () if name else self._rules.implied(member)
        is_needed = any(service.is_last_resort for service in self.services_of(member, name))
        if is_needed and all(service.name.lower() in self._failing for service in implied):
            return replace(member, tags={**member.tags, "health": "warning"})
        return member

    def names_of(self, member: Member) -> set[str]:
        """Return the names of a member's services in lower case."""
        return self._rules.names_of(member)

    def instances(self, members: Iterable[Member], name: str = "") -> list[Instance]:
        """Return the instances on these members, whatever their health."""
        return [
            Instance(member, service)
            for member in members
            for service in self.services_of(member, name)
        ]

    def _with_last_resorts(self, member: Member, found: Sequence[Service]) -> Sequence[Service]:
        """Return a living member's services, with those of failing services marked as such."""
        member_health = member.tags.get("health")
        names = {service.name.lower() for service in found}
        if member_health == "maint" or names.isdisjoint(self._failing):
            return found
        marked = []
        for service in found:
            if service.health == "maint":
                marked.append(service)
            elif not service.has_ended and service.name.lower() in self._failing:
                marked.append(replace(service, is_last_resort=True))
            elif member_health == "critical":
                # `as_served` may show this critical member as a warning, for the failing service.
                # Its other services must still look critical to a file that lists them all.
                marked.append(replace(service, health="critical"))
            else:
                marked.append(service)
        return marked


class _Rules:
    """The services of members by one set of rules, whether or not any service is failing."""

    def __init__(self, rules: Sequence[ServiceRule]) -> None:
        # Reversed, so that the first rule with a name wins.
        self.named = {rule.name.lower(): rule for rule in reversed(rules) if rule.name}
        self._named_rule_selections = [
            (rule, Selection(tags=rule.tags)) for rule in self.named.values()
        ]
        self._unnamed_rules = [rule for rule in dict.fromkeys(rules) if not rule.name] or [
            ServiceRule()
        ]
        # One bound method, instead of one for each set of tags.
        self._implied_by = self._implied_instances
        self._last_two_names: tuple[tuple[Member, set[str]], ...] = ()
        """Two, since every watch asks about a member both before and after its change."""

    def services_of(self, member: Member) -> Sequence[Service]:
        implied = self.implied(member)
        if not (implied and member.services):
            return implied or member.services
        taken = {service.name.lower() for service in member.services}
        return (
            *member.services,
            *(service for service in implied if service.name.lower() not in taken),
        )

    def names_of(self, member: Member) -> set[str]:
        for known, names in self._last_two_names:
            if known is member:
                return names.copy()
        names = {service.name.lower() for service in self.services_of(member)}
        self._last_two_names = (member, names), *self._last_two_names[:1]
        return names.copy()

    def implied(self, member: Member) -> Sequence[Service]:
        # `derived` caches the result in the tags, for as long as it gets an equal function.
        return derived(member.tags, self._implied_by)

    def _implied_instances(self, tags: Mapping[str, str]) -> tuple[Service, ...]:
        found = [
            (rule, rule.name)
            for rule, wanted in self._named_rule_selections
            if wanted.has_tags(tags)
        ]
        # A name that has a rule of its own comes only from that rule, and an empty one is none.
        taken = {"", *self.named}
        for rule in self._unnamed_rules:
            for tag, name in tags.items():
                if tag.lower() == rule.name_tag.lower() and name.lower() not in taken:
                    taken.add(name.lower())
                    found.append((rule, name))
        return tuple(service for rule, name in found for service in rule.services(name, tags))


_shared_rules = lru_cache(RULE_SETS_MAX)(_Rules)
