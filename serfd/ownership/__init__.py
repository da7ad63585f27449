"""Decides which member holds a resource, and starts and stops the resource on that member.

`protocol/` makes the decisions, and plugins reach them through `owners`. These carry them out:

    lease           runs a session on a plugin's agent; `routine` is its path while the votes stay
    holder          takes and releases the resource
    owned_resource  stands between lease and holder for `owner` and `vip`, with the modules below
    groups          lets the resources of a group start and stop in order
    scores          compares the candidates by `rank` before a start
    fitness         judges the node by `requires` and `give_up_after`
    supervision     runs `check` on the holder, and repeats the start if that keeps failing
    resource_tags   sets `own-KEY` and `unfit-KEY` as far as there is room
    restarts        carries out `wait_for_restart`
    splits          says when `gained` must be repeated
"""
