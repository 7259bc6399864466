"""The guards of helm/recovery.sh against failures that a real cluster cannot produce on demand."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import counted
from chart import ROOT

# A stand-in for kubectl and a StatefulSet of three nodes.
# An `exec` that matches $LOST ends with status 0 and no output, as when its connection breaks.
KUBECTL = """#!/bin/sh
echo "$*" >>calls
case $* in
  exec*$LOST*) ;;
  exec*--report*) echo "{}" ;;
  exec*--check*) echo "The backup is complete" ;;
  exec*) echo "Done" ;;
  "get statefulset --selector"*) printf 'database postgresql\\nrollcall rollcall\\n%s' "$OTHER_STATEFULSET" ;;
  create*--dry-run=client*) cat >/dev/null && printf 'database 1 8Gi\\nrollcall %s\\n' "${REVISION_SIZE:-3 1024Mi}" ;;
  *".spec.replicas} {"*) echo "$RUNNING 1Gi" ;;
  "get pod"*deletionTimestamp*) printf '%s\\n' $READINESS ;;
  *.spec.replicas*) echo "$RUNNING" ;;
  "get pvc"*requests.storage*) echo 5Gi ;;
  *requests.storage*) echo 1Gi ;;
  *.annotations.rollcall/unfinished-restore*) sed -n 's/^annotate.*unfinished-restore=//p' calls | tail -n 1 ;;
  *"volumeClaimTemplates[0].spec}") echo '{"storage":"1Gi"}' ;;
  "get pvc --output"*) echo "${CLAIMS:-data-rollcall-0 data-rollcall-7} data-rollcall-other-0 backups" ;;
  "get statefulset"*volumeClaimTemplates*.metadata.name*) echo data ;;
  "get pvc data"*) [ -n "$GONE" ] || grep -q "^delete pvc $3" calls || printf %s "$3$DELETED_AT" ;;
  create*) cat >>calls ;;
esac
"""
FINAL_CHECK = "--nodes*--check"


class RestoreNodes(unittest.TestCase):
    def restore(self, *options, lost="nothing", running="3", function="restore_nodes backup"):
        """Returns the result of a function of the script, and its calls of kubectl."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "backup").touch()
        (folder / "kubectl").write_text(KUBECTL)
        (folder / "kubectl").chmod(0o755)
        variables = {"PATH": f"{folder}:{os.environ['PATH']}", "RELEASE": "rollcall", "LOST": lost, "RUNNING": running}
        command = ["sh", "-c", f'. "$0" && {function} "$@"', ROOT / "helm/recovery.sh", *options]
        result = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
        return result, (folder / "calls").read_text()

    def test_volumes_are_replaced_when_every_step_reports_its_result(self):
        result, calls = self.restore()
        self.assertEqual(result.returncode, 0, result.stderr)
        deleted = [call.split()[2] for call in calls.splitlines() if call.startswith("delete pvc")]
        self.assertEqual(deleted, ["data-rollcall-0", "data-rollcall-7"], "the claims are found by name")
        self.assertIn("unfinished-restore-", calls)

    def test_restore_on_one_node_keeps_the_size_of_an_enlarged_claim(self):
        result, calls = self.restore(running="0", function="delete_claims && on_volume 0 restore /backups/")
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertIn('"storage":"5Gi"', calls)

    def test_restore_on_one_node_gives_the_other_nodes_their_former_sizes(self):
        result, calls = self.restore(
            running="0",
            function="delete_claims && export GONE=1 CLAIMS=data-rollcall-0 && on_volume 0 restore /backups/",
        )
        self.assertEqual(result.returncode, 0, result.stderr)
        for number in [1, 2]:
            self.assertRegex(calls, f'"storage":"5Gi"}},\\s+"metadata": {{"name": "data-rollcall-{number}"')

    def test_whole_backup_beside_the_claim_of_another_node_does_not_finish_a_restore(self):
        _, calls = self.restore(running="0", function="on_volume 0 restore /backups/")
        self.assertIn("label pvc data-rollcall-0 rollcall/restore-", calls)
        self.assertNotIn("label pvc --selector", calls)
        self.assertNotIn("unfinished-restore-", calls)

    def test_release_is_upgraded_only_with_a_chart_that_renders_its_deployed_revision(self):
        history = r"history) printf '1\ta\tsuperseded\n2\tb\tdeployed\n';;"
        manifest = r"get) printf 'image: a\n\n';;"
        for dry_run, status in [
            (r"printf 'HOOKS:\nx\nMANIFEST:\nimage: a\nNOTES:\ny\n'", 0),
            (r"printf 'MANIFEST:\nimage: b\n'", 1),
            ("false", 1),
        ]:
            helm = f"helm() {{ case $1 in {history} {manifest} upgrade) {dry_run};; esac; }}"
            result, _ = self.restore(function=f"{helm} && check_chart")
            self.assertEqual(result.returncode, status, dry_run)

    def test_failed_upgrade_that_may_have_changed_the_nodes_stops_the_check(self):
        helm = r"helm() { printf '1\ta\tdeployed\n2\tb\tfailed\n3\tc\tfailed\n'; }"
        result, _ = self.restore(function=f"{helm} && check_chart")
        self.assertEqual(result.returncode, 1)
        self.assertIn("has not succeeded", result.stderr)

    def test_statefulset_that_was_scaled_without_helm_stops_the_check(self):
        helm = r"helm() { printf '1\ta\tdeployed\n'; }"
        result, _ = self.restore(running="5", function=f"{helm} && check_chart")
        self.assertEqual(result.returncode, 1)
        self.assertIn("has 3 pods, but the StatefulSet has 5", result.stderr)

    def test_rollback_is_refused_if_it_would_fail_halfway_or_end_the_majority(self):
        helm = 'helm() { echo "$*" >>calls; }'
        for variable, rolls_back, message in [
            ("REVISION_SIZE='3 2Gi'", False, "has volumes of '2Gi'"),
            ("REVISION_SIZE='1 1Gi'", False, "has 1 pods"),
            ("READINESS='True False True'", False, "only 2 of 3 pods are ready"),
            ("READINESS='True True2027-01-01T00:00:00Z True'", False, "only 2 of 3 pods are ready"),
            ("READINESS='False False False'", True, "kubectl delete pod"),
            ("READINESS='True True True'", True, ""),
        ]:
            result, calls = self.restore(function=f"{helm} && export {variable} && roll_back 1")
            rollbacks = [call for call in calls.splitlines() if call.startswith("rollback")]
            self.assertEqual(rollbacks, ["rollback rollcall 1"] * rolls_back, result.stderr)
            self.assertIn(message, result.stderr)
            self.assertEqual(result.returncode, 0 if rolls_back else 1)

    def test_revision_of_a_rollback_is_never_guessed(self):
        # Helm takes 0 for the previous revision.
        for revision in ["", "0", "previous"]:
            result, calls = self.restore(revision, function='helm() { echo "$*" >>calls; } && roll_back')
            self.assertIn("name one of these revisions", result.stderr)
            self.assertNotIn("rollback", calls)

    def test_job_that_binds_the_backup_claim_is_not_compared(self):
        manifest = r"printf 'a: 1\n---\nname: rollcall-backup-bind-1\nb: 2\n---\n\nc: 3\n'"
        result, _ = self.restore(function=f"{manifest} | lasting_objects")
        self.assertEqual(result.stdout, "a: 1\nc: 3\n")

    def test_every_block_that_upgrades_the_release_checks_the_chart_first(self):
        blocks = (ROOT / "docs/guides/recovery.md").read_text().split("```")[1::2]
        upgrades = [block for block in blocks if "helm upgrade" in block]
        self.assertTrue(upgrades)
        for block in upgrades:
            self.assertTrue(block.startswith("sh\ncheck_chart &&"), block)

    def test_statefulset_of_another_application_in_the_release_is_left_alone(self):
        _, calls = self.restore(function="stop_nodes")
        self.assertIn("scale statefulset rollcall ", calls)
        self.assertNotIn("database", calls)

    def test_release_with_several_clusters_needs_a_choice(self):
        load_again = 'export OTHER_STATEFULSET="edge rollcall" && . "$0" && stop_nodes'
        result, calls = self.restore(function=load_again)
        self.assertIn("several clusters", result.stderr)
        self.assertNotIn("scale", calls)
        result, calls = self.restore(function=f"STATEFULSET=edge && {load_again}")
        self.assertIn("scale statefulset edge ", calls)

    def test_refused_location_is_not_repeated(self):
        result, _ = self.restore(
            lost="--check", running="3", function="delete_claims && restore_nodes s3://key:secret@b/"
        )
        self.assertIn("run: restore_nodes BACKUP", result.stderr)
        self.assertNotIn("secret", result.stderr)

    def test_no_volume_is_deleted_if_a_check_or_a_report_is_cut_off(self):
        for lost in ["--check", FINAL_CHECK, "rollcall-0*--report"]:
            result, calls = self.restore(lost=lost)
            self.assertIn("has ended before", result.stderr)
            self.assertNotIn("delete pvc", calls)

    def test_restore_that_is_cut_off_stays_unfinished(self):
        result, calls = self.restore(lost="rollcall-0*--nodes")
        self.assertIn("the nodes must not start", result.stderr)
        self.assertNotIn("unfinished-restore-", calls)

    def test_failed_comparison_proposes_neither_a_deletion_nor_a_start(self):
        result, _ = self.restore(lost=FINAL_CHECK)
        self.assertIn("Giving up a restore", result.stderr)
        self.assertNotRegex(result.stderr, "delete pvc|start_nodes")

    def test_stopped_nodes_start_only_with_a_claim_that_is_not_being_deleted(self):
        result, calls = self.restore(running="0", function="start_nodes")
        self.assertIn("scale", calls)
        result, calls = self.restore(running="0", function="export DELETED_AT=2027 && start_nodes")
        self.assertIn("no node has a volume", result.stderr)
        self.assertNotIn("scale", calls)

    def test_help_does_not_count_as_a_restore(self):
        result, calls = self.restore("--help", function="on_volume 0 restore")
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotIn("rollcall/restore-", calls)
        self.assertNotIn("unfinished-restore-", calls)

    def test_recovery_that_is_cut_off_fails(self):
        for option in ["--report", "--accept-data-loss"]:
            result, _ = self.restore(option, lost="recover", function="on_volume 0 recover")
            self.assertEqual(result.returncode, 1)
            self.assertIn("has ended before", result.stderr)

    def test_content_of_a_key_file_in_place_of_its_name_is_not_printed(self):
        result, _ = self.restore("--identity", "# created: today\nAGE-SECRET-KEY-1PRIVATE")
        self.assertIn("not the key itself", result.stderr)
        self.assertNotIn("1PRIVATE", result.stdout + result.stderr)


if __name__ == "__main__":
    counted.main([])
