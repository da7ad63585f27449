"""What is wrong in the whole cluster, as `serfctl status -all` shows it.

Each member keeps a list of its own problems. `Overview` asks all members for theirs, and adds the
members and services that this node sees as down.

`EventSurvey` likewise asks what has become of user events. For `serfctl event -wait`, `EventWait`
repeats that question, and `OutcomeTally` judges the answers. `DeliverySurvey` collects the lists
for `serfctl deliveries -all`.

Words:

    survey       one question to many members. Nothing is sent or kept while nobody asks.
    outcome      what one plugin has done with one event: handled it, failed, and so on
    caller       the member that handles an event for all, if the plugin has the setting `once`
    reminder     a note about a plugin's events that wait for a person
    missing      a member that has failed, or has left for a reboot and is expected back
"""
