"""Key queries of this node and of others: this node's keyring, and everybody's (spec/serf 12.1).

Serf changes the encryption keys of a cluster by internal queries that install, use, remove or list
keys. The primary key is the one that encrypts.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from serfd.base.errors import CommandError
from serfd.base.text import shown
from serfd.events import Status
from serfd.protocol.context import Context
from serfd.protocol.effects import Command, SaveKeyring
from serfd.protocol.serf.keys import (
    FILE_ONLY,
    LIST,
    REMOVE,
    KeyChange,
    KeyResult,
    answer_without_keys,
    apply_key_query,
    decode_base64,
    fingerprints,
    refusal,
    truncated,
)
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.query_receiver import QueryReceiver
from serfd.protocol.serf.query_sender import QuerySender
from serfd.protocol.serf.query_values import HeardQuery, QueryParams
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import (
    KEY_REQUEST,
    KeyRequest,
    KeyResponse,
    QueryMessage,
    decode,
    encode,
)

CHANGES_MAX = 64
"""Key commands of this node's owner that wait for their turn."""
TOO_OLD = "this key change is older than what this node knows of the cluster; repeat it"
"""The answer to a change that may be a replay of a recorded one."""
NOT_SAVED = "a restart undoes this change: set state_dir, or update encrypt_key"
MISSED = "missed this change while failed, and needs a current key to rejoin"


@dataclass(eq=False, repr=False)
class KeyringQueries:
    """Sends the key queries of this node's owner, one after the other, and answers all others."""

    context: Context
    own_name: str
    keyring: Keyring
    members: Members
    sender: QuerySender
    receiver: QueryReceiver
    _: KW_ONLY
    saves_keyring: bool
    """Whether the keys have a file, so that a change is answered once it is written."""
    is_file_only: bool
    """The setting `keys_from_file_only`."""
    response_size_limit: int
    exchange_now: Callable[[], None]
    """Starts a state exchange with some member."""

    def __post_init__(self) -> None:
        self._configured_keys = set(self.keyring.keys)
        self._queued_commands: deque[tuple[Command[KeyResult], str, bytes]] = deque()
        """The query of the first one is open."""
        self._unsaved: deque[tuple[HeardQuery, KeyResponse] | None] = deque()
        """One entry for each `SaveKeyring`: the query to answer afterwards, if there is one."""
        self._obeys_from_ltime: int | None = None
        """The Lamport time of queries when this node joined; None until a member has sent it."""
        self.restart_ltime = 0
        """The query clock that the snapshot has restored; 0 without one. Older changes are refused
        too, because the member that this node joins may have a clock that is behind."""

    def change(self, query: str, key: str) -> Command[KeyResult]:
        """Ask all members to install, use, remove or list keys; `key` is base64."""
        command: Command[KeyResult] = Command(query)
        try:
            if self.is_file_only and query != LIST:
                # The query would show the key to every machine that has the present one.
                raise CommandError(FILE_ONLY)
            raw = b"" if query == LIST else decode_base64(key)
            if len(self._queued_commands) >= CHANGES_MAX:
                raise CommandError(f"{CHANGES_MAX} key changes wait already; try later")
        except CommandError as error:
            self.context.finish(command, error)
            return command
        self._queued_commands.append((command, query, raw))
        if len(self._queued_commands) == 1:
            self._ask_next()
        return command

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replace this node's keys, and tell no member. Raises CommandError."""
        self.keyring.replace(keys)
        self.context.log.info("The keys are now: %s", fingerprints(self.keyring.keys))

    def clock_learned(self, query_ltime: int, *, asked: bool, join: bool) -> None:
        """Learn from a peer's state the Lamport time from which key changes are obeyed.

        `query_ltime` is the time of the cluster's next query. `asked`: this node asked for the
        state; a state that a peer sent by itself may be a replay.
        """
        # Only the first state and those of joins set the time. If every exchange did, it could
        # overtake a change that is still being gossiped, and this node would refuse that.
        if asked and (join or self._obeys_from_ltime is None):
            self._obeys_from_ltime = max(self._obeys_from_ltime or 0, query_ltime)
        elif self._obeys_from_ltime is None and self.keyring.keys:
            # So far, only others have sent their state unasked, as when they join this node. Ask
            # for one now, so that the time is known before a key change arrives.
            self.exchange_now()

    def answer(self, heard: HeardQuery) -> None:
        """Answer a key query, and change this node's keyring accordingly.

        Changes from before this node joined are refused. Otherwise, after a restart, a recorded
        packet could bring back a key that was removed, if it is sealed with a key still in use.
        """
        query = heard.message.name
        if self.is_file_only:
            if query != LIST:
                self._log_refusal(heard, FILE_ONLY)
            self._respond(heard, answer_without_keys(query, self.keyring))
            return
        if query != LIST and self._is_old(heard.message):
            self._log_refusal(heard, TOO_OLD)
            self._respond(heard, refusal(TOO_OLD))
            return
        response = apply_key_query(query, heard.message.payload, self.keyring)
        if not response.result or query == LIST:
            self._respond(heard, response)
        elif self.saves_keyring:
            self._save((heard, response))
        elif self._outlasts_restart(heard.message):
            self._respond(heard, response)
        else:
            self._respond(heard, response._replace(message=NOT_SAVED))

    def saved(self, error: str | None) -> None:
        """The oldest `SaveKeyring` was carried out, or failed with this error."""
        waiting = self._unsaved.popleft()
        if waiting is None:
            if error is not None:
                self.context.log.error("%s", error)
            return
        heard, response = waiting
        if error is not None:
            response = response._replace(result=False, message=error)
        self._respond(heard, response)

    def prefer(self, key: bytes) -> None:
        """Make `key` the primary, because a member accepted a join with it but not the present one.

        That happens when the cluster changed its keys while this node was away.
        """
        if key not in self.keyring.keys:
            return
        if self.is_file_only:
            # n1 has moved on to a new primary and reaches only n2, which is being shut out and
            # knows just the old key. If n1 went back to that key, n2 could read it again.
            self.context.log.warn_limited(
                "primary key",
                "A member knows key %d of keyring_file but not the first, which this node keeps "
                "using. If no member has the first key, edit the file and reload serfd",
                self.keyring.keys.index(key) + 1,
            )
            return
        self.context.log.warning(
            "The cluster does not know the primary key any more: key %d of the keyring takes its "
            "place",
            self.keyring.keys.index(key) + 1,
        )
        self.keyring.use(key)
        if self.saves_keyring:
            self._save(None)

    def _outlasts_restart(self, change: QueryMessage) -> bool:
        """Whether the configured key alone agrees with a change that this node has made."""
        request = decode(change.payload, [KEY_REQUEST])
        assert isinstance(request, KeyRequest)
        is_configured = request.key in self._configured_keys
        return not is_configured if change.name == REMOVE else is_configured

    def _is_old(self, change: QueryMessage) -> bool:
        # Without keys, the change fails for that reason instead. This node's own is no replay.
        if not self.keyring.keys or self.sender.is_own(change):
            return False
        # Until a member has told the time, any change may be a recorded one.
        return self._obeys_from_ltime is None or change.ltime < max(
            self._obeys_from_ltime, self.restart_ltime
        )

    def _log_refusal(self, heard: HeardQuery, why: str) -> None:
        query = heard.message.name
        source = shown(heard.message.source_node)
        self.context.log.warn_limited("key change", "Not obeying %s of %s: %s", query, source, why)

    def _save(self, waiting: tuple[HeardQuery, KeyResponse] | None) -> None:
        """Save the keyring; `waiting` is a query to answer afterwards, with the response."""
        self._unsaved.append(waiting)
        self.context.effects.append(SaveKeyring(self.keyring.keys))

    def _respond(self, heard: HeardQuery, response: KeyResponse) -> None:
        empty = heard.response(self.own_name, b"")
        answer = truncated(response, empty, self.response_size_limit)
        try:
            self.receiver.answer(heard, answer.payload)
        except CommandError as error:
            self.context.log.error_limited("answer", "failed to respond to key query: %s", error)

    def _ask_next(self) -> None:
        """Send the query of the first command; commands whose query cannot be sent have failed."""
        while self._queued_commands:
            command, query, key = self._queued_commands[0]
            alive = {record.peer.name for record in self.members if record.status is Status.ALIVE}
            change = KeyChange(len(alive), self._report, is_awaited=alive.__contains__)
            try:
                self.sender.ask(query, encode(KeyRequest(key)), QueryParams(), change)
            except CommandError as error:
                self.context.finish(command, error)
                self._queued_commands.popleft()
            else:
                return

    def _report(self, result: KeyResult) -> None:
        """Finish the first command, and go on with the next."""
        command, query, _ = self._queued_commands.popleft()
        if query != LIST and not result.error:
            messages = dict.fromkeys(self.members.failed, MISSED) | result.messages
            result = result._replace(messages=messages)
        self.context.finish(command, result)
        self._ask_next()
