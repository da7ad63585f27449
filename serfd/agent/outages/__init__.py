"""What should run but does not, as this node can tell from its own view of the cluster.

`outages` decides when this node may judge, and `rules` judges. `presence` counts the instances of
expected services, `expected_service` judges those, and `absences` knows who keeps dropping out.
These last four do no I/O, and their times are monotonic seconds.

Words:

    outage     a member, service or instance that is down, although nobody has taken it out. It is
               *pending* while it is too early to alert anybody.
    expected   a service for which a setting or a plugin says how many instances it should have
    shortage   the problem that an expected service has too few instances, but is not down
    doubt      why this node cannot tell what is down, for example because it is cut off
    withdrawn  an instance in maintenance that is not overdue
    gap        instances that have vanished from a member, but may return. Later they are *lost*.
    present    an instance that is healthy, withdrawn, or in a gap
    planned    an instance that is present only because of maintenance, but not of a failed deploy
"""
