"""The tables of old names. A target is "module:name" below `quorate`."""

from typing import Final


def _moved(module: str, names: str) -> dict[str, tuple[str, str]]:
    return {name: (f"{module}:{name}", "") for name in names.split()}


_NTP: Final = "the time service of the operating system, and quorate.clocks.TimeEstimator"

OLD_NAMES: Final = {
    "quorate.kernel": {"BadPayload": ("kernel:BadContent", "")},
    "quorate.placement": {"to_svg": ("deprecated.parts:to_svg", "quorate.lab.compare.placement_svg")},
    "quorate.node.store": {
        "available": ("node.store.leaderless:", ""),
        "transaction_keys": ("deprecated.store:transaction_keys", "quorate.node.store.named_keys"),
    },
    "quorate.client": {
        **_moved("node.store", "SLOT_COUNT named_keys place_of slot_of"),
        "end_of_prefix": ("deprecated.store:end_of_prefix", "quorate.node.store.prefix_end"),
    },
    "quorate.services": {
        "NTPClient": ("deprecated.ntp:NTPClient", _NTP),
        "NTPServer": ("deprecated.ntp:NTPServer", _NTP),
    },
    "quorate.sim": {"diagram": ("deprecated.sim:diagram", "Observer.diagram")},
    "quorate.lab.scale": {
        **_moved("lab.jobs", "Answer Drive Engine EngineFailed Found Job JobsFailed Results Trouble spread"),
        **_moved("lab.jobs", "check_engine make_job open_engine open_results"),
        **_moved("lab.jobs.code", "code_hash"),
        **_moved("lab.jobs.reply", "Lost Raised Refused Returned"),
        **_moved("lab.jobs.scheduler", "Report"),
    },
    "quorate.lab.compare": {
        **_moved("lab.compare.card", "Card Comparison Runner make_card run_here"),
        **_moved("lab.compare.display", "card_panel summary_table"),
        **_moved("lab.compare.fits", "FITS PUBLISHED Fit Mixture Published fit_named"),
        **_moved("lab.compare.pacelc", "RULES Letters derive"),
        **_moved("lab.compare.pbs", "Prediction predict predict_fit"),
        **_moved("lab.compare.pbs_cluster", "Trials measure_fit"),
        **_moved("lab.compare.pbs_table", "PBSRow"),
        **_moved("lab.compare.plan", "Load Network Timeline"),
        **_moved("lab.compare.predictions", "Predicted"),
        **_moved("lab.compare.real", "run_real"),
        **_moved("lab.compare.results", "RunResult"),
        **_moved("lab.compare.scenarios", "SCENARIOS SCENARIOS_DEFAULT Scenario scenario_named"),
        **_moved("lab.compare.spec", "Design LeaderlessDesign design_text"),
        "RaftDesign": ("lab.compare.spec:OrderedDesign", ""),
        "miss_probability": ("deprecated.compare:miss_probability", "(comb(n - w, r) / comb(n, r)) ** version_count"),
        "quantile": ("deprecated.compare:quantile", "quorate.lab.load.percentile"),
    },
}
"""Package → old name → its target, and the replacement if that is not the target."""

MOVED_NAMES: Final = {
    "quorate.node.doors.http": _moved("node.server.console.application", "Application"),
    "quorate.api": {
        **_moved("node.backups.backup", "restore_snapshot save_snapshot"),
        **_moved("node.backups.joining", "join_snapshots member_addresses"),
        **_moved("node.backups.moving", "move_store read_keyspaces"),
        **_moved("node.backups.online_backup", "create_backup_sync create_backup"),
        **_moved("node.backups.range_backup", "restore_backup_sync save_backup_sync restore_backup save_backup"),
        **_moved("node.process.config_file", "load_config parse_config"),
        **_moved("node.process.local_configs", "write_local_configs"),
        **_moved("node.process.maintenance", "examine"),
        **_moved("node.process.provisioning", "rewrite_for_restore write_cluster write_next_node"),
        **_moved("node.process.running", "run_local_cluster run_node serve_real"),
        **_moved("base.runtime.encryption", "KeyRing add_key decrypt_file decrypted encrypting"),
        **_moved("workers.app", "App"),
        **_moved("workers.declared", "AppQueue AppStream"),
        **_moved("workers.skipping", "SkippingDatabase SyncSkippingDatabase open_skipping open_skipping_sync"),
        **_moved("workers.supervisor", "WorkerOptions run_workers"),
    },
    "quorate.node.store.backend": _moved("base.common.backend", "Backend KeyspaceInfo PeerInfo keyspace_reply"),
    "quorate.node.store.command": _moved("base.common.commands", "needs_format"),
    "quorate.node.store.commands.stream_arguments": _moved(
        "base.common.stream_reads", "StreamRead read_keys stream_read"
    ),
    "quorate.node.store.commands.transactions": _moved("base.common.commands", "Hold transaction transaction_body"),
    "quorate.sql.alchemy.older.asynchronous": _moved("sql.alchemy.older.dialect", "AsyncDialect"),
}
"""The same for names that work without a warning."""

OLD_MEMBERS: Final = {
    "quorate.clocks": {"VersionVector.from_dots": ("class", "deprecated.parts:from_dots", "with_dot for each dot")},
    "quorate.crdt": {"CausalBroadcast.hear": ("method", "deprecated.parts:hear", "acknowledge")},
    "quorate.sketches": {
        "TreeWalk.learn": ("method", "deprecated.parts:learn", "compare"),
        "TreeWalk.wanted": ("method", "deprecated.parts:wanted", "pending"),
    },
    "quorate.check": {"History.__len__": ("method", "deprecated.parts:history_length", "")},
    "quorate.node.store": {
        "KeyValueStore.dirty_count": ("property", "deprecated.store:dirty_count", "the sizes of spaces[db].dirty"),
        "KeyValueStore.note_change": ("method", "deprecated.store:note_change", "on_change(Change(…))"),
        "Watch.is_unchanged": ("method", "node.store.commands.transactions:is_unchanged", ""),
        "MemoryBase.replace": ("method", "deprecated.store:replace", "MemoryBase(meta, pairs) or restore"),
    },
    "quorate.node.doors.resp": {
        "RespServer.needs_password": ("property", "deprecated.resp:needs_password", "users.anonymous() is None"),
        "RespServer.output_limit": ("method", "deprecated.resp:output_limit", "config.client_bytes_max"),
        "RespServer.wake_soon": ("method", "deprecated.resp:wake_soon", "blocking.look_at_all"),
    },
    "quorate.sim": {
        **{
            f"simulated_trial.Shrunk.{name}": ("property", f"deprecated.sim:{name}", "recipe and outcome")
            for name in ("draw_count", "draw_count_before", "fault_count_before")
        },
        "Sight.text": ("property", "deprecated.sim:text", "content"),
        "SimLoop.connect_socket": ("async", "deprecated.sim:connect_socket", "create_connection or sock_connect"),
    },
    "quorate.lab.compare": {
        "results.Service.share": ("property", "deprecated.compare:share", "served / asked"),
        "scenarios.Scenario.side_of": ("method", "deprecated.compare:side_of", "sides"),
    },
    "quorate.lab.processes": {"Conditions.is_clear": ("property", "deprecated.parts:is_clear", "== Conditions()")},
}
"""Package → path of a member in it → its kind, its target, and the replacement. Without one, the target warns."""
