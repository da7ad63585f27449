"""Keeps a receiver in step with what is wrong in the cluster.

A problem passes through `rounds.py`, `alert_rules.py`, `changes.py`, `notifiers.py` and
`backlog.py`, in that order, and `../posting.py` sends it.

Words:

    outage    a member, service or instance that is down. A member's own problem can count as one
              too, and is otherwise a warning.
    finding   a `PendingAlert`: a notice whose problem exists now, whether or not it was posted
    told      the `NotificationLog` of what the receiver knows, or its open notices by key
    news      the notices whose beginning or end is to be posted
    direct    a notice whose beginning and end are posted without delay
    announced a notice whose beginning the post of an event has told, so that only its end is posted
    muted     a notice that is tracked but not posted, because other posts cover it
    held      an instance's notice that is muted only while the receiver has an open alert about
              another instance of its service
    duty      the reporter's task of posting the problems. The *standbys* are next in line for it.
    resource  something that one member at a time should run, such as a virtual IP. Its problems
              have the kind `owner`, or `quorum` if votes are missing.
    candidate a member that may hold a resource: one that votes on its lease and is no mere witness
    survey    a question to all members, to find the resources that nobody holds
"""
