"""The optional features, which build on the core.

The core names none of them. Each has a `feature.py`, which implements the agent's `FeatureHooks`,
and its RPC commands in `rpc_commands.py`.

    all_features   lists the features
    cluster_agent  `ClusterAgent` offers them to plugins and applications;
                   `serfd.plugin_host.api.plugin_agent` adds what only plugins get
    embedding      runs an agent with all features inside an application

    services/      this node's instances of services, their health checks, maintenance and drains
    failover/      resources that one member holds at a time: elections, leases, moves
    status/        the cluster's problems, for operators and for alerts; `serfctl doctor`
    toolkit/       what plugins share, such as generated files
    member_names   a small part that several of these use

Each package's docstring has its tour. `toolkit/` and most of `failover/` run inside plugins.

Words:

    instance     one service that a member offers. Among the ids of instances, `NODE` ("") stands
                 for the whole node.
    scope        an instance, a service or the whole node
    withdrawal   the record that an *author* (an operator, a deploy or a shutdown) wants a scope in
                 maintenance. It is *ending* if it only waits for checks to pass, *lasting* if
                 somebody must end it, and *unattended* if it should end without a person.
    drain        withdraws a scope, and waits until the readers have stopped using it
    return       the end of a withdrawal; `undrain` also waits for the readers
    reader       a plugin or client that routes requests to a service, as by a load balancer's
                 generated file. To other members, its member is the reader.
    resource     something that runs on one member at a time, such as a virtual IP. A quorum of
                 *voters* grants one of its *candidates*, the *holder*, a *lease* on it.
    deploy       installs a version of a service on members that take turns
"""
