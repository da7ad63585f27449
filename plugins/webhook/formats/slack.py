"""`Slack`: messages for Slack's incoming webhooks, and for the chats that imitate them."""

from serfd.hooks._bundled import timestamp

from ..reports import EventReport
from .own import Format, encode
from .sentences import SHORT_TEXT_MAX, as_code, escaped, lines_of, plain, shortened, without_markup

BLOCK_MAX = 3000
"""Characters that Slack accepts in one block."""
TEXT_MAX = 16_000
"""Characters of `text`. Mattermost splits a message of more than 16,383."""

_AS_IT_IS = {"mrkdwn": False, "unfurl_links": False, "unfurl_media": False}


class Slack(Format):
    """Builds messages that have their content twice: in `blocks` and in `text`.

    Slack shows the blocks, whose plain text has no markup, and uses `text` for notifications. Other
    chats, such as Mattermost, show only `text`, and read it as Markdown whatever `mrkdwn` says.
    """

    is_for_people = True
    has_keys = False

    def body(self, report: EventReport) -> bytes:
        """Return the message, with a block for each line."""
        lines = [shortened(line, BLOCK_MAX) for line in lines_of(report, escaped)]
        blocks = [{"type": "section", "text": _plain(line)} for line in lines]
        origin = _plain(f"Reported by {escaped(self.node)} at {timestamp(report.time)}")
        return encode(
            {
                "text": "\n".join(lines_of(report, as_code, TEXT_MAX)),
                "blocks": [*blocks, {"type": "context", "elements": [origin]}],
                **_AS_IT_IS,
            }
        )

    def bare_body(self, report: EventReport) -> bytes:
        """Return one short text without blocks, for a receiver that has refused `body`."""
        text = "\n".join(lines_of(report, plain, SHORT_TEXT_MAX))
        return encode({"text": without_markup(text), **_AS_IT_IS})


def _plain(text: str) -> dict[str, object]:
    return {"type": "plain_text", "text": text, "emoji": False}
