"""Keeps a receiver in step with what is wrong in the cluster.

A problem passes through `reconciler.py`, `alert_rules.py`, `changes.py`, `notifiers.py` and
`backlog.py`, in that order, and `../posting.py` sends it.

Words:

    outage    a member, service or instance that is down. A member's own problem can count as one
              too, and is otherwise a warning.
    told      the `NotificationLog` of what the receiver knows, or its open alerts by key
    news      the alerts whose beginning or end is to be posted
    direct    an alert whose beginning and end are posted without delay
    announced an alert whose beginning the post of an event has told, so that only its end is posted
    muted     an alert that is tracked but not posted, because other posts cover it
    held      an instance's alert that is muted only while the receiver has an open one about
              another instance of its service
    duty      the reporter's task of posting the problems. The *standbys* are next in line for it.
    resource  something that one member at a time should run, such as a virtual IP. Its problems
              have the kind `owner`, or `quorum` if votes are missing.
    candidate a member that may hold a resource: one that votes on its lease and is no mere witness
    survey    a question to all members, to find the resources that nobody holds
"""
