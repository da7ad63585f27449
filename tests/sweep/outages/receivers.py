"""The receivers that the daemons of a site post to."""

import json
import re
from bisect import bisect
from datetime import datetime


class Alertmanager:
    """An alert fires until the `endsAt` of its latest post."""

    def __init__(self, site):
        self._site = site
        self._ends, self._causes = {}, {}
        self._knowing = {}
        """For each alert that fires, the reporters that can know of it."""
        self._twins = set()
        self._sides = ()

    def tick(self):
        now = self._site.wall_clock()
        for labels in [labels for labels in self._knowing if self._ends[labels] <= now]:
            self._forget(labels)
        self._sides = _sides_in_touch(self._site)
        _share(self._sides, self._knowing.values())

    def firing(self):
        """Return the labels of the alerts that fire now, each with the annotation `cause`."""
        firing = (labels for labels, end in self._ends.items() if end > self._site.wall_clock())
        return [dict(labels, cause=self._causes[labels]) for labels in firing]

    def twins(self):
        """Return the alerts whose reporter could not know of one that differs only in `member`."""
        return [dict(labels, cause=self._causes[labels]) for labels in self._twins]

    def post(self, reporter, body):
        now = self._site.wall_clock()
        for alert in json.loads(body):
            labels = tuple(sorted(alert["labels"].items()))
            end = datetime.fromisoformat(alert["endsAt"]).timestamp()
            if (end > now) != (self._ends.get(labels, 0) > now):
                verb = "raises" if end > now else "resolves"
                self._site.record.note(reporter, verb, " ".join(value for _, value in labels))
            self._ends[labels], self._causes[labels] = end, alert["annotations"]["cause"]
            if end <= now:
                self._forget(labels)
            elif labels not in self._knowing:
                self._note_first_post(reporter, labels)

    def _forget(self, labels):
        self._knowing.pop(labels, None)
        self._twins.discard(labels)

    def _note_first_post(self, reporter, labels):
        for other, knowing in self._knowing.items():
            differences = {name for name, _ in set(labels) ^ set(other)}
            if differences == {"member"} and reporter not in knowing:
                self._twins.add(labels)
        self._knowing[labels] = {reporter}
        _share(self._sides, [self._knowing[labels]])


class Chat:
    """Keeps all that is posted, and the last word about each key."""

    def __init__(self, site):
        self._site = site
        self.messages = []
        """The texts, if the plan's chat is `slack`."""
        self._last = {}
        self._knowing, self._unknown_at = {}, {}
        """For each last word: the reporters that can know of it, and the seconds in which none
        of those was in touch."""

    def tick(self):
        site = self._site
        there = _reporters_in_touch(site)
        for key, knowing in self._knowing.items():
            if knowing.isdisjoint(there):
                self._unknown_at.setdefault(key, []).append(site.now)
        _share(_sides_in_touch(site), self._knowing.values())

    def unknown(self, longer_than, within):
        """Return the last words that no reporter could know of for so many of the last seconds."""
        since = self._site.now - within
        return [
            self._last[key]
            for key, seconds in self._unknown_at.items()
            if len(seconds) - bisect(seconds, since) > longer_than
        ]

    def still_open(self):
        """Return the last post about each key whose end has not been posted."""
        return [post for post in self._last.values() if post["state"] == "firing"]

    def post(self, reporter, body):
        post = json.loads(body)
        self._site.record.note(reporter, "tells the chat", post.get("summary") or post["text"])
        if "text" in post:
            self.messages.append(post["text"])
        else:
            self._keep(reporter, post)

    def _keep(self, reporter, post):
        key = post["key"]
        self._last[key], self._knowing[key] = post, {reporter}
        self._unknown_at.pop(key, None)


class Feed(Chat):
    """Gets events beside problems, and keeps each event as if it were a post about a problem."""

    def __init__(self, site):
        super().__init__(site)
        self.stops = 0
        """How many steps currently make it answer with 503."""

    def post(self, reporter, body):
        post = json.loads(body)
        self._site.record.note(reporter, "tells the feed", post["summary"])
        if post["event"] == "problems":
            self._keep(reporter, post)
            if post["state"] == "resolved":
                self._keep(reporter, post | {"key": _key_of_event(post)})
            return
        kind = "instance" if post["event"] == "service-changed" else "member"
        is_down = post["event"] == "member-failed" or post["health"] == "critical"
        if kind == "instance":  # if one is removed, the others may all be down
            state = "firing" if re.search("; 0 of [1-9]", post["summary"]) else "resolved"
            service = {"kind": "service", "subject": post["service"], "state": state}
            self._keep(reporter, post | service | {"key": ("service", post["service"])})
        post |= {"kind": kind, "subject": post["name"], "severity": "critical"}
        post |= {"key": _key_of_event(post), "state": "firing" if is_down else "resolved"}
        self._keep(reporter, post)


def _reporters_in_touch(site):
    return {key for key in site.plan.reporters if site.hosts[key].is_in_touch}


def _sides_in_touch(site):
    there = _reporters_in_touch(site)
    return there & site.side, there - site.side


def _share(sides, groups):
    """Add to each group of reporters that know of a post those that are in touch with one."""
    for knowing in groups:
        for side in sides:
            knowing |= side if knowing & side else set()


def _key_of_event(post):
    return post["kind"], post["name"], post["instance"]
