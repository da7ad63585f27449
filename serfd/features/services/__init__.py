"""This node's own instances of services: their definitions, checks and maintenance.

When an instance changes, `Registry` announces that first and stores it afterwards, so that a
hanging disk never holds back a withdrawal. In the protocol, `serfd.protocol.serf.services` puts a
digest into a tag, by which other members fetch the definitions. There, `serfd.agent.view` takes
over: `Catalog` and `Watches` lead to files, DNS, HTTP and leases, and `ServiceChanges` to plugins.

Words:

    definitions  instances and their checks, each by its id. The configuration *declares* them, a
                 program *registers* them, or a plugin *provides* them.
    admitted     a provided instance that is valid, has free ids and fits, and so is announced; any
                 other is *refused*
    exited       an instance whose plugin says that its program has ended, as for a container that
                 has crashed
    overdue      an unattended withdrawal that has lasted for `return_timeout`
    standby      a node whose checks may pass only while it holds a resource

`checks/` runs the checks, and defines their plans, reports and verdicts. `drain/` withdraws
instances, and waits for the members that read them.
"""
