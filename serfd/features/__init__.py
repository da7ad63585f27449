"""The optional features, which build on the core.

They attach to it through subclasses, so the core names none of them:

    agent          `FullAgent` builds the packages below, and stops them
    rpc_commands   `FullRpcFactory` serves their commands
    cluster_agent  `FullClusterAgent` offers them to plugins and applications;
                   `serfd.host.api.plugin_agent` adds what only plugins get
    embedding      runs a `FullAgent` inside an application

    services/      this node's instances of services, and their maintenance
    checks/        health checks
    drain/         withdraws instances, and waits for the members that read them
    resources/     lists and moves what members hold
    overview/      asks all members for their problems and deploys
    problem_feed/  brings all members' problems to plugins, for alerts
    doctor/        tests the network

Each package's docstring has its tour. Failover itself is in `serfd.ownership`, which runs inside
plugins.
"""
