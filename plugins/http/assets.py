"""The files of the dashboard, read once: nothing that a client sends ever becomes a path."""

from collections.abc import Mapping
from pathlib import Path

from serfd.hooks import HttpAnswer, HttpRequest, is_litter

FOLDER = Path(__file__).parent / "ui"
MEDIA = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
    ".png": "image/png",
    ".ico": "image/x-icon",
}
PROTECTION = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "connect-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def load() -> Mapping[str, HttpAnswer]:
    """Return the answer for each path: `/` and `/ui/NAME`. Each has an ETag."""
    answers = {}
    for file in sorted(FOLDER.rglob("*")):
        media = MEDIA.get(file.suffix)
        if media is None or is_litter(file.name) or not file.is_file():
            continue
        name = file.relative_to(FOLDER).as_posix()
        content = file.read_bytes()
        tag = f'"{hash(content) % 2**64:x}"'
        path = "/" if name == "index.html" else f"/ui/{name}"
        answers[path] = HttpAnswer(200, media, content, {"ETag": tag, **PROTECTION})
    return answers


def not_modified_or(request: HttpRequest, answer: HttpAnswer) -> HttpAnswer:
    """Return the answer, or status 304 without a body if the client has the same content."""
    if "if-none-match" not in request.headers:
        return answer
    known = request.headers["if-none-match"].split(",")
    if answer.headers.get("ETag") not in [etag.strip().removeprefix("W/") for etag in known]:
        return answer
    return HttpAnswer(304, "", b"", answer.headers)
