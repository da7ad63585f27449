"""Where the reference describes each public name that the main page does not show in full."""

SUBJECTS = {
    "The agent": "Agent PluginMetrics Metrics ConfigError",
    "Members and their events": """Member Status Address Selection Watch NOT_WELL lacks_tags matcher
        why_not_ready KeyResult""",
    "Messages between members": """UserEvent Query Answers QueryAnswer QueryDone BUILT_IN_QUERIES
        Topic Encoding NoAnswer""",
    "Services and checks": """Instance Service Health ServiceChange ServiceEvent Catalog Registry
        ProvidedInstance ServiceRule""",
    "Maintenance and drains": "DrainState LastInstance MaintenanceChange",
    "Files made from members and services": """FilePlugin FileSettings GeneratedFile
        RenderError""",
    "Resources that one member holds": """Owners Lease OwnedSettings ResourceSettings Holder
        HolderError Resources Resource ResourceList argv_of run_command""",
    "Problems": "NodeProblem ProblemSet ProblemSlot",
    "HTTP and ports": "HttpRequest HttpAnswer problem OpenPort",
    "Programs and permissions": "ProcessResult inherited_environment Needs install_command",
    "Files and text": "StateFile write_atomically read_text readable is_printable is_port",
    "Timers and limits": "Timer Wakeup Backoff",
    "The testing kit": "SerfCluster",
}
"""The subjects of the page for advanced use, and the names under each."""

COMPONENTS = """AnswerTooLong Backend Backends BoundedMap Bucket CheckPlan CheckResult
    CheckSettings CheckStatus ClusterDeploy ClusterDeploys ClusterMaintenance ClusterProblem
    ClusterStatus Coordinate DeployRecord differences DiskDeadline DrainIncomplete HistoryEntry
    HttpLimits HttpPeer HttpPost HttpReply HttpServer HttpStream HttpTarget is_litter last_lines
    later_fields later_values LongTopic MemberEvent MemberEventKind MemberProblem MemberProblems
    MemberStep MemberVersion METRICS netlink_request NodeChecks Outage OwnedResource OwnedThings
    pages parse_duration PASSING_TIME permission_hint PluginStats prometheus_group
    prometheus_instances QueuedRun quorum_size Rendezvous Rounds RunLimits RunQueues ServiceDeploys
    ServiceListSettings SERVICES_TAG ServiceSettings StreamedResponse TlsFiles Trust UnixHttp
    Withdrawal WRITE_TIME_MAX"""
"""Names that few plugins but bundled ones need. Each has a line on the page for advanced use, and
its whole entry on the page of components."""

SETTINGS_TABLES = {
    "CheckSettings": "[a check](../plugins/health.md#checks)",
    "FileSettings": "[a generated file](../reference/generated-files.md#settings)",
    "OwnedSettings": "[a resource](../plugins/owner.md#resources)",
    "ResourceSettings": "[a resource](../plugins/owner.md#resources)",
}
"""The classes whose fields the manual describes as settings, each with a link to that table."""
