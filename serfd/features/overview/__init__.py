"""What is wrong in the whole cluster, as `serfctl status -all` shows it.

Each member keeps a list of its own problems. `Overview` asks all members for theirs, and adds the
members and services that this node sees as down.

`EventSurvey` likewise asks what has become of user events. For `serfctl event -wait`, `EventWait`
repeats that question, and `OutcomeTally` judges the answers.
"""
