"""Runs the Kubernetes commands of docs/guides/recovery.md, on clusters to which each accident has happened."""

import contextlib
import json
import secrets
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import paho.mqtt.client as mqtt
from chart import RELEASE, ROOT
from devices import Publisher, Subscriber

from cluster import DISKS, NODE_ADDRESS, ClusterTest, needs_node, until

sys.path.insert(0, str(ROOT / "tests"))
from recovery import KUBERNETES, complaint, is_refused, procedures

PROCEDURES = procedures(KUBERNETES)
START = "Before you begin"
FROM_SCHEDULE, FROM_FILE = PROCEDURES["Restore a backup"]
(ON_ONE_NODE,) = PROCEDURES["Restore on one node"]
# A date that never comes, so that only the test makes a backup.
NEVER = "0 0 31 2 *"
# Longer than `kubectl run --stdin` and the probes of a node would wait.
SLOW_RESTORE_SECONDS = 130


def read_retained(address):
    """Returns the retained messages that a device gets in one attempt."""
    found = []
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.on_connect = lambda client, *_: client.subscribe("state", qos=1)
    client.on_message = lambda _client, _userdata, message: found.append(message.payload)
    with contextlib.suppress(OSError):
        client.connect(*address)
        deadline = time.monotonic() + 5
        while not found and time.monotonic() < deadline and client.loop(0.1) == mqtt.MQTT_ERR_SUCCESS:
            pass
        client.disconnect()
    return found


def after_kubectl(pattern, action):
    """Returns shell code that runs `action` after each call of kubectl whose arguments match `pattern`."""
    return f'kubectl() {{ command kubectl "$@" || return; case "$*" in {pattern}) {action};; esac; }}\n'


class ProcedureTest(ClusterTest):
    def shell(self, commands, succeeds=True):
        """Runs commands after the document's beginning. Like an operator's shell, this one continues after errors."""
        ((beginning, _),) = PROCEDURES[START]
        script = (beginning + commands).replace("mqtt", self.namespace)
        # In a process group of its own, which a test can kill as a closed terminal would.
        return self.execute("setsid", "--wait", "bash", "-c", script, succeeds=succeeds)

    def run_block(self, commands, expected):
        is_error = is_refused(expected)
        result = self.shell(commands, succeeds=not is_error)
        output = result.stdout + result.stderr
        self.assertIsNone(complaint(expected, output), output)
        return output

    def follow(self, heading):
        return "".join(self.run_block(*block) for block in PROCEDURES[heading])

    def install_with_data(self, *options, nodes=3):
        # With the chart's request, two cores have room for only four pods.
        values = f"--set=services.mqtt.type=NodePort,replicaCount={nodes},resources.requests.cpu=100m"
        self.install(values, "--wait", *options)
        self.wait_for_nodes(nodes)
        self.ctl("limits", "--max-connections=77")
        self.ctl("publish", "--retain", "state", "kept")

    def change_data(self):
        self.ctl("limits", "--max-connections=1")
        self.ctl("publish", "--retain", "state", "lost")

    def assert_has_data(self, nodes=3):
        self.wait_for_nodes(nodes)
        self.assertEqual(json.loads(self.ctl("--json", "limits", ordinal=1))["max_connections"], 77)
        address = self.mqtt_address()
        self.assertEqual(until("a device is served", lambda: read_retained(address)), [b"kept"])

    def back_up_to_file(self):
        self.shell('kubectl exec "$NODES-0" -- rollcall backup --out - > rollcall.backup')
        return self.folder / "rollcall.backup"

    def run_scheduled_backup(self):
        self.kubectl("create", "job", "--from=cronjob/rollcall-backup", "now")
        self.kubectl("wait", "--for=condition=complete", "job/now", "--timeout=10m")

    def pod_and_claim_ids(self):
        found = self.get("pods,pvc", "--selector=app.kubernetes.io/component=node")["items"]
        return [(item["metadata"]["uid"], item["metadata"].get("deletionTimestamp")) for item in found]

    def assert_refused_without_changes(self, block):
        before = self.pod_and_claim_ids()
        commands, _ = block
        self.assertRegex(self.shell(commands, succeeds=False).stderr, "rollcall: .*backup")
        self.assertEqual(self.pod_and_claim_ids(), before)

    def disk(self, ordinal):
        return DISKS / self.get("pvc", f"data-{RELEASE}-{ordinal}")["spec"]["volumeName"]

    def assert_recovery_pods_and_secrets_are_gone(self):
        self.assertEqual(self.get("pods", "--selector=rollcall/recovery-of")["items"], [])
        self.assertNotIn("-files-", self.kubectl("get", "secrets", "--output=name"))


class Recovery(ProcedureTest):
    def test_every_procedure_has_a_test(self):
        source = Path(__file__).read_text() + Path(__file__).with_name("test_large_restore.py").read_text()
        self.assertEqual([heading for heading in PROCEDURES if f'"{heading}"' not in source], [])

    def test_one_survivor_and_then_a_backup_file_restore_the_cluster(self):
        self.install_with_data()
        backup = self.back_up_to_file()
        self.follow("One node survives")
        self.assert_has_data()

        self.change_data()
        complete = backup.read_bytes()
        backup.write_bytes(complete[:-1])
        self.assert_refused_without_changes(FROM_FILE)
        backup.write_bytes(complete)
        self.run_block(*FROM_FILE)
        self.assert_has_data()

    def test_three_survivors_of_five_keep_the_messages_of_every_shard(self):
        self.install_with_data("--set=config.cluster.shards=5", nodes=5)
        address = self.mqtt_address()
        subscribers = [Subscriber("queued", address, name=f"subscriber-{number}") for number in range(30)]
        until("all have subscribed", lambda: all(subscriber.is_subscribed for subscriber in subscribers))
        for subscriber in subscribers:
            subscriber.leave()
        publisher = Publisher("queued", address)
        until("messages are queued", lambda: len(publisher.acknowledged) >= 20)
        publisher.leave()

        self.follow("Several nodes survive")
        self.assert_has_data(nodes=5)
        subscribers = [Subscriber("queued", address, earlier, earlier.name) for earlier in subscribers]
        for subscriber in subscribers:
            self.addCleanup(subscriber.leave)
        until("all has arrived", lambda: all(publisher.acknowledged <= set(one.received) for one in subscribers))

    def test_scheduled_backup_is_restored_and_a_missing_one_changes_nothing(self):
        self.install_with_data(f"--set=backup.enabled=true,backup.schedule={NEVER}")
        self.assert_refused_without_changes(FROM_SCHEDULE)
        self.assert_refused_without_changes(ON_ONE_NODE)
        self.run_scheduled_backup()
        self.change_data()
        self.run_block(*ON_ONE_NODE)
        self.assert_has_data()

    def test_backup_that_is_made_after_the_check_is_ignored_and_a_running_job_is_cancelled(self):
        self.install_with_data(f"--set=backup.enabled=true,backup.schedule={NEVER}")
        self.run_scheduled_backup()
        self.change_data()
        # This job stays active, because no machine can run it.
        job = json.loads(
            self.kubectl("create", "job", "--from=cronjob/rollcall-backup", "slow", "--dry-run=client", "--output=json")
        )
        job["spec"]["template"]["spec"]["nodeSelector"] = {"missing": "label"}
        self.kubectl("create", "--filename=-", stdin=json.dumps(job))
        create = "command kubectl create job --from=cronjob/rollcall-backup late"
        wait = "command kubectl wait --for=condition=complete job/late --timeout=5m"
        commands, expected = FROM_SCHEDULE
        self.run_block(after_kubectl("annotate*stopped-replicas=*", f"{create} && {wait}") + commands, expected)
        self.assertEqual(self.get("job", "late")["status"]["succeeded"], 1)
        self.kubectl("get", "job", "slow", succeeds=False)
        self.assert_has_data()

    def test_killed_restore_starts_no_node_and_can_be_repeated(self):
        self.install_with_data()
        self.ctl("sinks", "set", "copies", "--messages=readings", "--topic=copies")
        self.back_up_to_file()
        self.change_data()
        # Like one that a scale-down has left.
        self.shell('create_missing_claim "data-$NODES-3" && kubectl label pvc "data-$NODES-3" rollcall/restore-')
        capacity = self.get("pvc", f"data-{RELEASE}-0")["status"]["capacity"]
        commands, expected = FROM_FILE
        for last_step in ('"delete pvc"*', '"exec rollcall-1 "*" restore - "*'):
            self.shell(after_kubectl(last_step, "kill -KILL 0") + commands, succeeds=False)
            self.assertIn("has not succeeded", self.shell("start_nodes", succeeds=False).stderr)
            self.assertEqual(self.get("statefulset", RELEASE)["spec"]["replicas"], 0)
        # The pods of the killed restore are still there.
        self.assertEqual(len(self.get("pods", "--selector=rollcall/recovery-volume")["items"]), 3)
        self.assertEqual([one for one in self.get("endpointslices")["items"] if one["endpoints"]], [])

        output = self.run_block(commands.replace("rollcall.backup", "rollcall.backup --pause-sinks"), expected)
        self.assertEqual(output.count("These are paused"), 3)
        self.assert_has_data()
        self.assert_recovery_pods_and_secrets_are_gone()
        self.assertEqual([claim["spec"]["resources"]["requests"] for claim in self.get("pvc")["items"]], [capacity] * 3)

    @needs_node
    def test_backup_is_restored_from_object_storage(self):
        key = secrets.token_hex()
        with socket.create_server((NODE_ADDRESS, 0)) as unused:
            address = f"{NODE_ADDRESS}:{unused.getsockname()[1]}"
        (self.folder / "storage" / "backups").mkdir(parents=True)
        env = self.env | {"MINIO_ROOT_USER": "backup", "MINIO_ROOT_PASSWORD": key, "MINIO_UPDATE": "off"}
        command = ["minio", "server", "--quiet", f"--address={address}", self.folder / "storage"]
        storage = self.enterContext(subprocess.Popen(command, env=env))
        self.addCleanup(storage.kill)
        keys = ["--from-literal=AWS_ACCESS_KEY_ID=backup", f"--from-literal=AWS_SECRET_ACCESS_KEY={key}"]
        self.kubectl("create", "secret", "generic", "bucket", *keys)
        s3 = {
            "url": "s3://backups/all/",
            "secretName": "bucket",
            "region": "us-east-1",
            "endpoint": f"http://{address}",
        }
        identity = {"podLabels": {"identity": "backup"}, "extraEnv": [{"name": "AZURE_CLIENT_ID", "value": "backup"}]}
        backup = {"enabled": True, "schedule": NEVER, "s3": s3, **identity}
        for_sinks = [{"name": "AWS_ACCESS_KEY_ID", "value": "sinks"}]
        self.install_with_data(
            f"--set-json=backup={json.dumps(backup)}", f"--set-json=extraEnv={json.dumps(for_sinks)}"
        )
        self.run_scheduled_backup()
        self.change_data()
        commands, expected = FROM_SCHEDULE
        self.run_block(commands.replace("/backups/", s3["url"]), expected)
        self.assert_has_data()
        pods = [pod.manifest for pod in self.pods.all() if "rollcall/recovery-of" in pod.manifest["metadata"]["labels"]]
        self.assertEqual({pod["metadata"]["labels"]["identity"] for pod in pods}, {"backup"})
        for pod in pods:
            self.assertIn(identity["extraEnv"][0], pod["spec"]["containers"][0]["env"])

    def test_nodes_do_not_start_after_a_failed_restore_and_a_slow_one_finishes(self):
        self.install_with_data()
        self.back_up_to_file()
        self.shell('stop_nodes && kubectl delete pvc --selector="$PODS"')
        self.shell("head -c -1 rollcall.backup | on_volume 0 restore -", succeeds=False)
        self.assertIn("has not succeeded", self.shell("start_nodes", succeeds=False).stderr)
        self.assertEqual(self.get("statefulset", RELEASE)["spec"]["replicas"], 0)

        self.shell('stop_nodes && kubectl delete pvc --selector="$PODS"')
        self.shell(f"(sleep {SLOW_RESTORE_SECONDS}; cat rollcall.backup) | on_volume 0 restore - && start_nodes")
        self.assert_has_data()

    def test_lost_disk_is_replaced_with_and_without_force(self):
        self.install_with_data()
        ((commands, expected),) = PROCEDURES["A disk is lost"]
        for delete in ("delete pod", "delete pod --force"):
            old_disk = self.disk(1)
            self.run_block(commands.replace("delete pod", delete), expected)
            self.assertNotEqual(self.disk(1), old_disk)
            self.assert_has_data()

    @needs_node
    def test_node_on_the_disk_of_another_says_so_and_gets_an_empty_one(self):
        self.install_with_data()
        self.shell("stop_nodes")
        self.execute("find", self.disk(1), "-mindepth", "1", "-delete")
        self.execute("cp", "--archive", f"{self.disk(2)}/.", self.disk(1))
        self.kubectl("scale", "statefulset", RELEASE, "--replicas=3")
        until("the node keeps exiting", lambda: "CrashLoopBackOff" in str(self.pod(1).container["state"]))
        self.assertIn("belongs to node", self.follow("A node does not join"))
        self.follow("A disk is lost")
        self.assert_has_data()

    @needs_node
    def test_full_disks_are_enlarged_without_a_restart(self):
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": self.namespace},
            "provisioner": "kubernetes.io/no-provisioner",
            "allowVolumeExpansion": True,
        }
        self.apply([storage_class])
        for folder in self.create_volumes(self.namespace, 3, "300Mi"):
            self.execute("mount", "-t", "tmpfs", "-o", "size=300M", "disk", folder)
        self.install_with_data(f"--set=persistence.size=300Mi,persistence.storageClass={self.namespace}")
        before = self.pod_and_claim_ids()
        disk = self.disk(0)
        (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - (8 << 20)))
        until("the disk is full", lambda: "disk" in self.ctl("health"), interval=1)

        self.follow("A disk is full")
        claims = self.get("pvc")["items"]
        self.assertEqual([claim["spec"]["resources"]["requests"]["storage"] for claim in claims], ["200Gi"] * 3)
        # Local volumes have no driver that would do this.
        for ordinal in range(3):
            self.execute("mount", "-o", "remount,size=200G", self.disk(ordinal))
        until("there is room", lambda: "disk" not in self.ctl("health"), interval=1)
        self.assert_has_data()
        self.assertEqual(self.pod_and_claim_ids(), before)

    def test_authority_of_the_nodes_is_replaced(self):
        self.install_with_data()
        before = self.get("secret", "rollcall-nodes")["data"]
        self.follow("Replace the nodes' certificates")
        after = self.get("secret", "rollcall-nodes")["data"]
        self.assertEqual([name for name in before if before[name] == after[name]], [])
        # A pod that starts now knows only the new authority.
        old = self.pod(1)
        self.kubectl("delete", "pod", old.name)
        new = self.wait_for_replacement(old)
        until("the new pod is ready", lambda: new.is_ready)
        self.assert_has_data()

    def test_previous_version_is_installed_again(self):
        self.install_with_data()
        first = self.pod(0).manifest["spec"]["containers"][0]["image"]
        self.upgrade("--set=image.tag=next,config.events.cache_size=1000")
        self.wait_for_rollout()
        ((commands, expected),) = PROCEDURES["Go back to the previous version"]
        self.run_block(f"REVISION=1\n{commands}", expected)
        self.assertEqual({pod["spec"]["containers"][0]["image"] for pod in self.get("pods")["items"]}, {first})
        self.assert_has_data()

    def test_release_moves_to_another_namespace(self):
        self.addCleanup(self.delete_namespace, f"{self.namespace}-2")
        self.install_with_data()
        before = self.get("secret", "rollcall-listeners")
        self.follow("Move to another place")
        after = self.get("secret", "rollcall-listeners")
        self.assertEqual(after["metadata"]["namespace"], f"{self.namespace}-2")
        self.assertEqual(after["data"]["ca.crt"], before["data"]["ca.crt"])
        self.assert_has_data()
