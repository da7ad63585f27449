"""How the problems of all members reach the plugins that follow them (spec/questions 5).

On each member, `Beacon` gossips a digest of the `ProblemList`. Where a plugin follows problems,
`ProblemFeed` asks the members whose digests have changed. The package `problems` of the plugin
`webhook` makes alerts of the answers.

Words:

    listener     a plugin that follows the problems of all members, to raise alerts
    signs        what a member gossips: a digest of its problems, and a hash of the name of each of
                 its listeners
    delay        how long a problem must last before it is *due* for an alert (`delay_of`). An
                 outage has none, nor has a problem that cannot pass by itself.
"""
