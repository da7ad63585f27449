"""How records wait for their consumer."""

from serfd.client.aio import _Driver
from serfd.client.link import Inbox
from serfd.client.values import Dropped
from tests.client.event_loop import run


def test_the_oldest_records_are_dropped_and_counted_where_they_are_missing() -> None:
    async def work() -> None:
        inbox = Inbox(_Driver(), 2)
        for number in range(5):
            inbox.put({"Name": number})
        assert await inbox.take() == Dropped(3)
        assert await inbox.take() == {"Name": 3}
        inbox.put({"Name": 5})
        inbox.put({"Name": 6})
        assert await inbox.take() == Dropped(1)
        assert await inbox.take() == {"Name": 5}
        inbox.end()
        assert await inbox.take() == {"Name": 6}
        assert await inbox.take() is None

    run(work())
