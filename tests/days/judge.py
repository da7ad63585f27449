"""Holds the runs against the operator's events and steps, and serfd's reports against both.

`rules.py` says what each rule demands. The comments here explain the exemptions.
"""

from itertools import combinations, pairwise, product

from tests.days.failure_judge import judge_failures
from tests.days.handlers import LAG
from tests.days.plan import CUTS, MOVES, STOPS
from tests.days.rules import Rule, Verdict


def judge(record, reports):
    """Return a verdict for each case to which a rule applies."""
    return _Judge(record, reports).judge()


class _Judge:
    def __init__(self, record, reports):
        self._record = record
        self._reports = reports
        self._verdicts = []

    def judge(self):
        record = self._record
        stuck = self._reports.stuck
        self._check(Rule.LIVENESS, not stuck, f"events wait for good in {sorted(stuck)}")
        for row in self._reports.rows:
            if row.number:
                self._judge_claim(Rule.DELIVERIES_TRUE, row, record.event(row.number))
        for host, table in record.places():
            self._judge_order(host, table)
            self._judge_status(host, table)
            for event in record.events:
                self._judge_choice(host, table, event)
                self._judge_loss(host, table, event)
                self._judge_skips(host, table, event)
                self._judge_retries(host, table, event)
                self._judge_repeats(host, table, event)
        for event in record.events:
            self._judge_outcome(event)
        return [*self._verdicts, *judge_failures(record, self._reports.looks)]

    def _check(self, rule, holds, complaint, table=""):
        has_once = self._record.has_once(table)
        self._verdicts.append(Verdict(rule, bool(holds), complaint, has_once=has_once))

    def _describe(self, host, table, event):
        acts = [run.act for run in self._record.runs_of(host, table, event.number)]
        return f"event {event.number} in {table} on {host}, with runs {acts},"

    def _open_states(self, host, table, event):
        """Return the states in which a place or its peers list an event as not yet done with."""
        peers = self._record.peers(host, table)
        states = {
            row.state
            for row in self._reports.rows
            if row.host in peers and row.table == table and row.number == event.number
        }
        return states - {"handled", "skipped"}

    # The runs

    def _judge_order(self, host, table):
        record = self._record
        for first, then in combinations(record.runs_at(host, table), 2):
            first_event = record.event(first.number)
            then_event = record.event(then.number)
            is_same_host = first.host == then.host
            # With `once`, events whose chosen hosts do not overlap share no order.
            shares_order = is_same_host or first_event.chosen & then_event.chosen
            if then.host != host or not shares_order:
                continue
            complaint = (
                f"{table} on {host} began event {then.number} after {first.number} on {first.host}"
            )
            is_late = first_event.sender == then_event.sender and first.number > then.number
            retries = record.steps_for("retry", host, table, then.number)
            may_be_late = retries or self._has_waited_for_its_hosts(then, passed_by=first)
            self._check(Rule.ORDER, not is_late or may_be_late, complaint, table)
            # Neither the receiver nor another member knows when a run that was cut off ends.
            is_cut = record.has_step(CUTS, [first.host], since=first.began, until=then.began)
            if is_cut and (table == "my_post" or not is_same_host):
                continue
            overlaps = first.has_ended and then.began < first.ended
            self._check(Rule.ORDER, not overlaps, f"{complaint}, beside it", table)

    def _has_waited_for_its_hosts(self, run, *, passed_by):
        """With `once`, the others go on while all hosts that an event has chosen are down.

        It then runs late, unless a host remembers that a newer event of its name has run.
        """
        record = self._record
        event = record.event(run.number)
        sent_at = record.sent_at[run.number]
        were_down = all(
            record.has_step(STOPS, [host], since=sent_at, until=passed_by.began)
            for host in event.chosen
        )
        if passed_by.host in event.chosen or not were_down:
            return False
        has_forgotten = record.has_step(STOPS, [passed_by.host], since=sent_at, until=run.began)
        return has_forgotten or event.name != record.event(passed_by.number).name

    def _judge_choice(self, host, table, event):
        if any(run.host == host for run in self._record.runs_of(host, table, event.number)):
            is_wanted = host in event.chosen and event.parts(table)
            complaint = f"{self._describe(host, table, event)} ran"
            self._check(Rule.ONLY_CHOSEN, is_wanted, complaint, table)

    def _judge_loss(self, host, table, event):
        record = self._record
        if host not in event.owed or not event.parts(table):
            return
        if record.steps_for("skip", host, table, event.number):
            return
        # `once` promises a call only if a member that has seen the event stays up.
        has_stopped = record.has_step(STOPS, [host], since=record.sent_at[event.number])
        if record.has_once(table) and has_stopped:
            return
        has_failed = not all(run.is_ok for run in record.runs_of(host, table, event.number))
        rule = Rule.FAILURE_STAYS_LISTED if has_failed else Rule.RAN_OR_LISTED
        holds = record.has_succeeded(host, table, event) or self._open_states(host, table, event)
        self._check(rule, holds, f"{self._describe(host, table, event)} is gone", table)

    def _judge_skips(self, host, table, event):
        runs = self._record.runs_of(host, table, event.number)
        for skip in self._record.steps_for("skip", host, table, event.number):
            runs_again = any(run.began >= skip.ended + LAG for run in runs)
            is_listed = "failed" in self._open_states(host, table, event)
            complaint = f"{self._describe(host, table, event)} is back after a skip"
            self._check(Rule.SKIP_HOLDS, not runs_again and not is_listed, complaint, table)

    def _judge_retries(self, host, table, event):
        record = self._record
        if self._reports.stuck or record.steps_for("skip", host, table, event.number):
            return
        runs = record.runs_of(host, table, event.number)
        for retry in record.steps_for("retry", host, table, event.number):
            has_run = any(run.began > retry.began for run in runs)
            is_needless = record.has_succeeded(host, table, event)
            is_cut = record.has_step(CUTS, record.peers(host, table), since=retry.began)
            complaint = f"{self._describe(host, table, event)} did not run after a retry"
            self._check(Rule.RETRY_RUNS, has_run or is_needless or is_cut, complaint, table)

    def _judge_repeats(self, host, table, event):
        runs = self._record.runs_of(host, table, event.number)
        for part in event.parts(table):
            for before, run in pairwise(run for run in runs if run.part == part):
                may_repeat = (
                    before.act == "later"
                    or self._repeats_cut_run(before, run)
                    or self._is_across_split(before, run)
                    or self._is_retry(before, run)
                )
                complaint = f"{self._describe(host, table, event)} ran again"
                self._check(Rule.NO_REPEAT, may_repeat, complaint, table)

    def _repeats_cut_run(self, before, run):
        """Whether a table that delivers at least once may not know how the run before has ended."""
        record = self._record
        repeating_options = record.tables[run.table].keys() & {"event_retries", "durable", "once"}
        if run.table != "my_post" and not repeating_options:
            return False
        peers = record.peers(run.host, run.table)
        is_cut = record.has_step(CUTS, peers, since=before.began, until=run.began)
        return is_cut or not before.has_ended

    def _is_across_split(self, before, run):
        """Whether, with `once`, one member took another for failed at the time."""
        alarms = self._record.alarms if self._record.has_once(run.table) else []
        return any(before.began - LAG < alarm < run.began + LAG for alarm in alarms)

    def _is_retry(self, before, run):
        """Whether the event has failed, and the host has an attempt left."""
        record = self._record
        earlier_runs = [
            other
            for other in record.runs_of(run.host, run.table, run.number)
            if other.began < run.began and other.act != "later"
        ]
        deciding_runs = [other for other in earlier_runs if other.host == before.host]
        # With `wait` or `once`, both parts run again, even if the first has succeeded by now.
        if run.part == "2" and record.tables[run.table].keys() & {"wait", "once"}:
            deciding_runs = [other for other in deciding_runs if other.began <= before.began]
        latest_runs = {other.part: other for other in deciding_runs}
        has_failed = not all(other.is_ok for other in latest_runs.values())
        retries = len(record.steps_for("retry", run.host, run.table, run.number))
        # A run that was cut off is listed as failed even if it has done its work.
        is_cut = record.has_step(CUTS, record.peers(run.host, run.table), since=before.began)
        if not has_failed and not (retries and is_cut):
            return False
        attempts = sum(self._uses_up_attempt(other, run) for other in earlier_runs)
        attempts_per_round = 1 + record.tables[run.table].get("event_retries", 0)
        return attempts < (1 + retries) * attempts_per_round

    def _uses_up_attempt(self, earlier, run):
        """A reload gives a hook its `event_retries` anew. A script's records keep their count."""
        is_reloaded = self._record.has_step(
            ["reload"], [run.host], since=earlier.began, until=run.began
        )
        is_renewed = is_reloaded and run.table not in ("my_script", "my_pair")
        return (earlier.host, earlier.part) == (run.host, run.part) and not is_renewed

    # The reports

    def _judge_claim(self, rule, claim, event):
        """Judge the state in a line of `serfctl deliveries` or `serfctl outcome`."""
        host = claim.host
        table = claim.table
        if claim.state in ("handled", "elsewhere"):
            holds = self._record.has_succeeded(host, table, event)
            if not event.parts(table):
                rule = Rule.HANDLED_NEEDS_A_HANDLER
        elif claim.state == "failed":
            holds = self._may_be_called_failed(host, table, event)
        elif claim.state == "skipped":
            holds = self._record.steps_for("skip", host, table, event.number)
        else:
            return
        complaint = f"{self._describe(host, table, event)} is called {claim.state}"
        self._check(rule, holds, complaint, table)

    def _may_be_called_failed(self, host, table, event):
        """A call that is cut off counts as failed. It may have done its work, or not have begun."""
        record = self._record
        peers = record.peers(host, table)
        runs = record.runs_of(host, table, event.number)
        if record.has_succeeded(host, table, event):
            return record.has_step(CUTS, peers, since=runs[-1].began, until=runs[-1].ended + LAG)
        has_failed = not all(run.is_ok for run in runs)
        return has_failed or record.has_step(CUTS, peers, since=record.sent_at[event.number])

    def _judge_outcome(self, event):
        record = self._record
        outcome = self._reports.outcomes[event.number]
        for claim in outcome.claims:
            self._judge_claim(Rule.OUTCOME_TRUE, claim, event)

        sent_at = record.sent_at[event.number]
        left = {host for host in event.owed if record.has_step(["leave"], [host], since=sent_at)}
        stayed = event.owed - left
        tables = [table for table in record.tables if event.parts(table)]
        places = list(product(stayed, tables))
        unsure = stayed & {claim.host for claim in outcome.claims if claim.state == "unknown"}
        complaint = f"event {event.number} is {outcome.result}; unsure: {sorted(unsure)}"
        if outcome.result == "succeeded":
            is_true = all(record.has_succeeded(host, table, event) for host, table in places)
            self._check(Rule.OUTCOME_TRUE, is_true, complaint)
        if not places:
            return

        has_restarted = record.has_step(["restart", "kill"], stayed | {"n1"}, since=sent_at)
        has_changed = record.has_step([*MOVES, "tag"], record.hosts, since=sent_at)
        if has_restarted:
            self._check(Rule.OUTCOME_OUTLASTS_RESTART, outcome.is_found and not unsure, complaint)
        elif not has_changed and not self._reports.stuck:
            is_definite = outcome.result in ("succeeded", "failed") and not unsure
            self._check(Rule.OUTCOME_TRUE, is_definite, complaint)

    def _judge_status(self, host, table):
        record = self._record
        runs = record.runs_at(host, table)
        sections = self._reports.mentions[host, table]
        failed_rows = [
            row
            for row in self._reports.rows
            if row.host == host and row.table == table and row.state == "failed"
        ]
        said = f"{host}: {table} in {sections}"
        if (host, table) in self._reports.stuck:
            self._check(Rule.STATUS_TRUE, sections, f"{said}, although it is stuck", table)
        elif all(run.is_ok for run in runs) and not failed_rows:
            self._check(Rule.STATUS_TRUE, not sections, f"{said}, but nothing has failed", table)
        elif all(run.has_ended for run in runs) and record.peers(host, table) == [host]:
            # With peers, the last event does not show that the table works on this host.
            is_problem = "problems" in sections
            self._check(Rule.STATUS_TRUE, not is_problem, f"{said}, but it works", table)

        for row in failed_rows:
            if row.number:
                holds = sections or self._is_superseded(row)
                self._check(Rule.STATUS_NAMES_FAILURE, holds, f"{said}: {row.error}", table)

    def _is_superseded(self, row):
        later_events = self._record.events[row.number :]
        return any(
            event.name == row.name and self._record.has_succeeded(row.host, row.table, event)
            for event in later_events
        )
