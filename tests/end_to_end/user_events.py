"""Send user events to a real daemon."""

from tests.end_to_end.processes import AgentProcess


def send_events(agent: AgentProcess, *names: str) -> None:
    with agent.client() as client:
        for name in names:
            client.event(name, coalesce=False)
