"""Send user events to a real daemon."""

from tests.system.processes import AgentProcess


def send_events(agent: AgentProcess, *names: str) -> None:
    with agent.client() as client:
        for name in names:
            client.event(name, coalesce=False)
