"""Streams that end with the session of their client."""

from collections.abc import Callable
from dataclasses import dataclass

from serfd.hooks import Agent, HttpAnswer, HttpStream


def guarded(agent: Agent, answer: HttpAnswer, is_allowed: Callable[[], bool]) -> HttpAnswer:
    """Return the answer; if it is a stream, that ends at the first write that is not allowed."""
    begin = answer.stream
    if begin is None:
        return answer
    return answer._replace(stream=lambda stream: begin(_GuardedStream(agent, stream, is_allowed)))


@dataclass(eq=False, repr=False)
class _GuardedStream:
    agent: Agent
    stream: HttpStream
    is_allowed: Callable[[], bool]

    def write(self, data: bytes) -> None:
        if self.is_allowed():
            self.stream.write(data)
        else:
            self.agent.later(0, self.close)  # a stream can only be closed after it has begun

    def close(self) -> None:
        self.stream.close()
