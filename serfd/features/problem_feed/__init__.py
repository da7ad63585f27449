"""How the problems of all members reach the plugins that follow them (spec/questions 5).

On each member, `Beacon` gossips a digest of the `ProblemList`. Where a plugin follows problems,
`ProblemFeed` asks the members whose digests have changed. The package `problems` of the plugin
`webhook` makes alerts of the answers.
"""
