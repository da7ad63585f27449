"""The subjects of the plugin API's page for advanced use, and the names under each."""

SUBJECTS = {
    "The agent": "Agent PluginMetrics Metrics ConfigError",
    "Members and their events": """Member Status Address Coordinate Selection Watch MemberEvent
        MemberEventKind NOT_WELL lacks_tags matcher why_not_ready KeyResult""",
    "Messages between members": """UserEvent Query Answers QueryAnswer QueryDone BUILT_IN_QUERIES
        Topic Encoding NoAnswer""",
    "Services and checks": """Instance Service Health ServiceChange ServiceEvent Catalog Registry
        ServiceSettings ProvidedInstance ServiceRule SERVICES_TAG NodeChecks CheckPlan Rounds
        later_fields later_values""",
    "Maintenance and drains": "DrainState LastInstance MaintenanceChange",
    "Files made from members and services": """FilePlugin FileSettings GeneratedFile FollowedFile
        RenderError CannotMake Backend prometheus_group prometheus_instances""",
    "Resources that one member holds": """Owners Lease OwnedResource OwnedThings ResourceSettings
        Holder HolderError Resources Resource ResourceList quorum_size argv_of run_command""",
    "Problems and the cluster's status": """NodeProblem ProblemSet ProblemSlot MemberProblems
        ClusterProblem ClusterMaintenance ClusterDeploy""",
    "HTTP and ports": """HttpServer HttpRequest HttpAnswer pages problem HttpTarget HttpPost
        UnixHttp OpenPort netlink_request""",
    "Programs and permissions": """ProcessResult RunQueues inherited_environment Needs
        install_command""",
    "Files and text": """StateFile write_atomically read_text DiskDeadline WRITE_TIME_MAX is_litter
        readable is_printable is_port""",
    "Timers and limits": "Timer Wakeup Backoff Bucket BoundedMap",
    "The testing kit": "SerfCluster",
    "Names that only one bundled plugin uses": """AnswerTooLong Backends Backlog CheckResult
        CheckSettings CheckStatus ClusterDeploys ClusterStatus DeployRecord DrainIncomplete
        HistoryEntry HttpLimits HttpPeer HttpReply HttpStream LongTopic METRICS MemberProblem
        MemberStep MemberVersion Outage OwnedSettings PASSING_TIME PluginStats QueuedRun Rendezvous
        RunLimits ServiceDeploys ServiceListSettings StreamedResponse TlsFiles Trust Withdrawal
        differences last_lines parse_duration permission_hint""",
}
"""Each public name that the main reference does not show in full is here once."""
