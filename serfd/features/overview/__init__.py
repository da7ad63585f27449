"""What is wrong in the whole cluster, as `serfctl status -all` shows it.

On each member, a `ProblemSlot` puts a problem into the `ProblemList`. `Overview` asks all members
for theirs, and adds the `Outages` that this node sees.

`EventSurvey` likewise asks what has become of events. For `serfctl event -wait`, `EventWait`
repeats that question, and `OutcomeTally` judges the answers.
"""
