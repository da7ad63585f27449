"""Streams the progress of a drain or a return to an RPC client (spec/draining 6)."""

from collections.abc import Callable

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from serfd.base.errors import CommandError
from serfd.features.services.drain.drain_state import ERROR_CODES, DrainState, ShowProgress
from serfd.rpc.messages import pack
lazy from serfd.rpc.records import RecordStream


def stream_wait(
    records: "RecordStream", begin: Callable[[ShowProgress], Deferred[DrainState]]
) -> None:
    """Begin a wait, and send its progress and its result. Raises CommandError."""

    def progress(state: DrainState) -> None:
        if state.stage != "done":
            records.send(pack({"Type": "progress", "State": msgspec.to_builtins(state)}))

    def done(state: DrainState) -> None:
        records.send(pack({"Type": "result", "State": msgspec.to_builtins(state)}))

    def failed(failure: Failure) -> None:
        error = "the agent is stopping" if failure.check(CancelledError) else str(failure.value)
        code = ERROR_CODES.get(failure.type, "")
        records.send(pack({"Type": "result", "Error": error, "Code": code}))

    try:
        over = begin(progress)
    except (ValueError, LookupError, CommandError) as error:
        records.end()
        raise CommandError(str(error)) from None
    records.end_with(over.addCallbacks(done, failed))
