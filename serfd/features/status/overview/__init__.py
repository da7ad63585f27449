"""What is wrong in the whole cluster, as `serfctl status -all` shows it.

Each member keeps a list of its own problems. `Overview` asks all members for theirs, and adds the
members and services that this node sees as down. Nothing is sent or kept while nobody asks.

`EventSurvey` likewise asks what has become of user events. For `serfctl event -wait`, `EventWait`
repeats that question, and `OutcomeTally` judges the answers. `DeliverySurvey` collects the lists
for `serfctl deliveries -all`.

Words, besides those of `serfd.agent`:

    outcome      what one plugin has done with one event: handled it, failed, and so on
    caller       the member that handles an event for all, if the plugin has the setting `once`
    reminder     a note about a plugin's events that wait for a person
"""
