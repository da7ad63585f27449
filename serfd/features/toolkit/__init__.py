"""Building blocks for plugins that generate files or run programs.

Words:

    run          one attempt to bring something outside serfd, such as a generated file, in step
                 with the members. (`RunQueues` is apart from this: it runs coroutines for events.)
    rendering    makes a file's content, in a thread
    old list     the members that a file keeps while the selection is empty or incomplete
    replacement  stands in for an old list with dead members: its survivors or, if there are none,
                 live members whose checks fail
    marker       a hidden file that exists from just before a generated file changes until its
                 `reload` command has succeeded. If serfd ends in between, the next serfd reloads.
    damaged      a file that differs from what was last rendered. What its own `reload` command has
                 done to it, such as reformatting it or moving it away, is no damage.
    digest       a word in a file that tells its versions apart. With the setting `verify`, the
                 program shows the one that it has loaded.
    drain        withdraws a member's instances, and waits until a run that has read that change
                 succeeds. Their return waits in the same way.
"""
