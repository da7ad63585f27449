"""`Deploy`: what `serfctl run` learns of a rolling deploy from the events of its members.

The first events name the participants; later ones report each member's steps. A member's final
result also comes as its answer to the query that began the job.
"""

from __future__ import annotations

import json
import shlex
from hashlib import sha256
lazy from collections.abc import Container, Mapping
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.ctl.job_secret import opened, sealed
from serfd.ctl.output import member_name, payload_text
lazy from serfd.config.options import Parsed

PROGRESS = "run-progress"
"""The name of the user events about a deploy."""
EVENTS = f"user:{PROGRESS},member-failed,member-leave"
"""The types of the stream that `news` reads."""
_OPTIONS_FOR_STOP = ("secret-file", "rpc-addr", "rpc-tls-ca", "rpc-tls-cert", "rpc-tls-key")
"""`-rpc-auth` is a secret, and is not printed."""


class Deploy:
    """The state of one deploy. For a job that is no deploy, `is_known` stays false."""

    def __init__(self, request: bytes, secret: str) -> None:
        # A member derives the id of an unsigned request from all its bytes.
        signed_id = json.loads(request[request.index(b"{") :])["id"]
        self._id = signed_id if secret else sha256(request).hexdigest()[:16]
        self._secret = secret
        self._participants: set[str] = set()
        """Those that have been named so far."""
        self._participant_count: int | None = None
        self._latest_steps: dict[str, int] = {}
        """The sequence number of each member's latest event, since gossip may reorder them."""
        # The participants whose part is over, according to an event or to their answer.
        self._ended: set[str] = set()
        self._gone: set[str] = set()
        """The participants that have failed or left before they ended their part."""
        self._ended_by_own_event: set[str] = set()
        self._drained: set[str] = set()
        """The members whose instances are out of rotation."""
        self._unhealthy: dict[str, str] = {}
        """What is wrong with the instances of members that had finished, by the members' names."""
        self._service = ""
        """The service being deployed; empty until the first member has named it."""
        self._rollback_target = ""
        """Such as `version 1.2`; empty unless there is an automatic rollback."""
        self._blocking_service = ""
        """The service of another deploy, because of which a member has refused this one."""

    @property
    def is_known(self) -> bool:
        """Whether the job is a rolling deploy, and all its members have been named."""
        return (
            self._participant_count is not None
            and len(self._participants) >= self._participant_count
        )

    def naming(self, author: str) -> bytes:
        """Return the payload of the event that tells the members who has asked for the deploy."""
        body = json.dumps({"id": self._id, "author": author}, ensure_ascii=False)
        return sealed(body.encode(errors="replace"), self._secret)

    def failure_of(self, member: str) -> bytes:
        """Return the payload of the event that ends a member's turn as failed, in any job."""
        body = json.dumps({"id": self._id, "node": member, "ok": False})
        return sealed(body.encode(), self._secret)

    def members(self, *, otherwise: set[str]) -> set[str]:
        """Return the members whose results are expected: `otherwise` until the deploy is known."""
        return self._participants if self.is_known else otherwise

    def is_over(self, finished: Container[str]) -> bool:
        """Whether the deploy is known, and all its participants are among `finished`."""
        return self.is_known and all(name in finished for name in self._participants)

    def will_answer(self, member: str) -> bool:
        """Whether a member has reported its own end, and so has sent an answer too."""
        return member in self._ended_by_own_event

    def answered(self, member: str, outcome: Mapping[str, Any]) -> None:
        """Take a member's answer to the query."""
        self._unhealthy.update(outcome.get("unhealthy", {}))
        self._rollback_target = str(outcome.get("rollback", self._rollback_target))
        self._blocking_service = str(outcome.get("busy", self._blocking_service))
        if not outcome.get("running"):
            self._ended.add(member)
            self._set_drained(member, is_drained="withdrawn" in outcome)

    def news(self, record: Mapping[str, Any]) -> list[tuple[str, str, str]]:
        """Take an event; return the member, state and text of each piece of news in it."""
        if record["Event"] != "user":
            gone = (
                self._participants.intersection(map(member_name, record["Members"])) - self._ended
            )
            self._gone |= gone
            how = "failed" if record["Event"] == "member-failed" else "left"
            return [(name, "failed", f"it has {how}") for name in sorted(gone)]
        try:
            return self._progressed(payload_text(record))
        except ValueError, TypeError, KeyError, RecursionError:
            return []  # anybody can send an event of this name

    def warning(self) -> str:
        """Return further lines on withdrawn and unhealthy instances, and on a rollback."""
        lines = []
        if self._unhealthy:
            names = ", ".join(
                f"{name} ({fault})" for name, fault in sorted(self._unhealthy.items())
            )
            lines.append(f"No longer healthy after their deploy: instances on {names}")
        if self._drained:
            names = ", ".join(sorted(self._drained))
            lines.append(f"In maintenance: instances on {names}; serfctl status there says why")
        if self._rollback_target:
            lines.append(
                f"Rolling back to {self._rollback_target}; serfctl deploys shows the progress"
            )
        return "".join(f"\n{escape_line(line)}" for line in lines)

    def stop_hint(self, given: Parsed) -> str:
        """Return lines on how to stop this deploy if it goes on, or the one that blocked it."""
        if self._blocking_service:
            which = "the other deploy"
            service = self._blocking_service
        elif self._service and not self.is_over(self._ended | self._gone):
            which = "the deploy"
            service = self._service
        else:
            return ""
        words = ["serfctl", "deploys", "-stop", service]
        for option in _OPTIONS_FOR_STOP:
            if option in given.values:
                words += [f"-{option}", given.text(option)]
        token = "\nAdd your -rpc-auth to that command." if "rpc-auth" in given.values else ""
        return f"\nTo stop {which}: {escape_line(shlex.join(words))}{token}"

    def _progressed(self, text: str) -> list[tuple[str, str, str]]:
        """Apply the payload of a progress event; return its news, as `news` does."""
        progress = json.loads(opened(text.encode(), self._secret))
        if progress["id"] != self._id:
            return []
        # This event names some of the participants; a long list takes several such events.
        if "total" in progress:
            self._participants.update(map(str, progress.get("members", ())))
            self._participant_count = int(progress["total"])
            self._service = str(progress.get("text", self._service))
            return []
        name = str(progress["node"])
        state = str(progress.get("state", "working"))
        # A member numbers its own events. One without a number was sent for it by another member.
        step = int(progress.get("step", 0))
        if name in self._ended or (state == "working" and step <= self._latest_steps.get(name, 0)):
            return []
        if step or progress.get("is_drained"):  # not if another member reports for it
            self._set_drained(name, is_drained=bool(progress.get("is_drained")))
        self._latest_steps[name] = step
        if state != "working":
            self._ended.add(name)
            if step:  # not if another member reports for it
                self._ended_by_own_event.add(name)
        return [(name, state, str(progress.get("text", "")))]

    def _set_drained(self, member: str, *, is_drained: bool) -> None:
        if is_drained:
            self._drained.add(member)
        else:
            self._drained.discard(member)
