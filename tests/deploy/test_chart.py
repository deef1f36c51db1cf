"""The Helm chart: what it renders fits three versions of Kubernetes, and the commands of its
containers run as processes of this machine. tests/cluster runs the chart in a cluster."""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from functools import cache, partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import combinations
from pathlib import Path
from typing import Any, Self

import pytest
import yaml

from strew.security.certificates.identity import NODE_HOST
from strew.settings.config import load
from strew.settings.keys import KEYS
from strew.settings.settings import Settings
from strew.version import VERSION
from tests.deploy.chart import CHART, helm, pods, rendered, templates
from tests.deploy.scraping import DEPLOY
from tests.support.machines import Fleet
from tests.support.processes import environment, run, until
from tests.support.trees import make_file
from tests.upgrade.released import source

pytestmark = pytest.mark.system

validating = pytest.importorskip("kubernetes_validate")

KUBERNETES = ("1.30", "1.37")

FOREIGN = {"ServiceMonitor", "PrometheusRule"}
"""Kinds of the Prometheus operator, which Kubernetes has no schema for."""

REGION, ZONE = "topology.kubernetes.io/region", "topology.kubernetes.io/zone"
RACK = "example.com/rack"

EXTRAS: dict[str, Any] = {
    "podLabels": {"team": "files"},
    "podAnnotations": {"example.com/team": "files"},
    "extraVolumes": [{"name": "hooks", "configMap": {"name": "hooks"}}],
    "extraVolumeMounts": [{"name": "hooks", "mountPath": "/hooks"}],
}

EVERYTHING: dict[str, Any] = {
    "fleetKey": {"value": "ab" * 32},
    "image": {"tag": "7", "digest": "sha256:" + "0" * 64},
    "commonLabels": {"owner": "platform"},
    "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn"}},
    "volumes": {"enabled": True, "namespaces": {"shop": ["model:*"], "*": ["public"]}},
    "sources": {"existingSecret": "tokens"},
    "ipFamily": "IPv6",
    "clusterDomain": "example.internal",
    "caBundle": "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n",
    "zones": {"labelsBelow": [RACK]},
    "imagePullSecrets": [{"name": "registry"}],
    "serve": {
        "replicas": 3,
        "database": {"existingSecret": "database"},
        "settings": {"keep": 5, "store-limit": "20G"},
        "storage": {"storageClassName": "fast"},
        "resources": {"requests": {"cpu": 1, "memory": "256Mi"}},
        "nodeSelector": {"disk": "large"},
        "affinity": {"nodeAffinity": {}},
        "priorityClassName": "system-cluster-critical",
        **EXTRAS,
    },
    "node": {
        "settings": {"rate-up": "400M"},
        **EXTRAS,
        "seLinuxOptions": {"type": "spc_t"},
    },
    "mirror": {
        "enabled": True,
        "registries": ["http://registry.example:5000"],
        "private": "own",
        "existingSecret": "logins",
        "resources": {"limits": {"memory": "128Mi"}},
    },
    "networkPolicy": {"enabled": True, "from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
    "monitoring": {
        "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
        "alerts": {"enabled": True},
        "dashboard": {"enabled": True},
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("version", KUBERNETES)
@pytest.mark.parametrize(
    "values", [{}, EVERYTHING, {"zones": {"label": ""}}], ids=["plain", "everything", "no zones"]
)
def test_manifests_are_valid(
    values: dict[str, Any], version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The library would parse all definitions again for each manifest.
    monkeypatch.setattr(
        validating.utils, "schema_contents", cache(validating.utils.schema_contents)
    )
    for (kind, _), manifest in rendered(values).items():
        if kind not in FOREIGN:
            validating.validate(manifest, version, strict=True)


@pytest.mark.slow
def test_the_chart_passes_helms_own_check() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION.replace(".dev", "-dev")
    example = yaml.safe_load((DEPLOY / "helm/example/Chart.yaml").read_text())
    assert example["appVersion"] == chart["appVersion"]
    done = helm("lint", "--strict", CHART, values=EVERYTHING)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    "values",
    [
        {"nodes": {}},
        {"fleetKey": {"value": "secret"}},
        {"caBundle": "company-ca.pem"},
        {"ipFamily": "6"},
        {"zones": {"labelsBelow": ["a", "b", "c", "d"]}},
        {"zones": {"labelsAbove": ["a b"]}},
        {"node": {"follow": ["a b"]}},
        {"node": {"settings": {"rate-upp": "1M"}}},
        {"node": {"settings": {"store-limit": "lots"}}},
        {"node": {"settings": {"rate-up": "fast"}}},
        {"node": {"settings": {"mirror": ["hf", "docker"]}}},
        {"serve": {"settings": {"keep": 0}}},
        {"volumes": {"namespaces": {"shop": ["hf://org/model"]}}},
        {"node": {"resources": {"limit": {"memory": "1Gi"}}}},
        {"node": {"resources": {"limits": {"memory": "1GB"}}}},
        {"node": {"tolerations": [{"operator": "exists"}]}},
        {"node": {"affinity": {"nodeAfinity": {}}}},
        {"node": {"podLabels": {"app.kubernetes.io/name": "other"}}},
        {"image": {"digest": "0" * 64}},
        {"serve": {"replicas": 2}},
        {"volumes": {"namespaces": {"shop": "model:*"}}},
        {"volumes": {"namespaces": {"Shop": ["model:*"]}}},
        {"node": {"settings": {"join": ["10.0.0.1"]}}},
        {"node": {"seLinuxOptions": {"kind": "spc_t"}}},
        {"networkPolicy": {"enabled": True}},
        {"networkPolicy": {"enabled": True, "from": None}},
        {"mirror": {"hostsDir": "/etc/containerd"}},
        {"mirror": {"registries": ["registry.example/team"]}},
    ],
    ids=lambda values: json.dumps(values),
)
def test_wrong_values_are_refused(values: dict[str, Any]) -> None:
    assert helm("template", "strew", CHART, values=values).returncode == 1


def test_settings_and_variables_are_those_of_strew() -> None:
    known = {setting.variable for setting in KEYS.values()} | {"STREW_CONFIG", "STREW_ZONE"}
    text = json.dumps(list(rendered(EVERYTHING).values()))
    assert set(re.findall(r"\bSTREW_[A-Z_]+", text)) <= known


@pytest.mark.slow
@pytest.mark.guard("A machine cannot publish")
def test_the_chart_makes_no_fleet_key_and_gives_the_users_only_to_the_trackers() -> None:
    plain = rendered()
    assert plain == rendered() and not re.search("fleet.key", str(plain), re.IGNORECASE)
    given = rendered({"fleetKey": {"value": "ab" * 32}})
    assert base64.b64decode(given["Secret", "strew"]["data"]["fleet.key"]).decode() == "ab" * 32
    theirs = rendered({"fleetKey": {"existingSecret": "theirs"}})
    assert theirs.keys() == plain.keys()
    for manifests, name in ((given, "strew"), (theirs, "theirs")):
        assert f'"secret": {{"name": "{name}"' in json.dumps(
            manifests["StatefulSet", "strew-serve"]
        )
        assert manifests["DaemonSet", "strew-node"] == plain["DaemonSet", "strew-node"]


@pytest.mark.slow
def test_the_value_locked_takes_the_key_out_and_changes_nothing_else() -> None:
    plain, key = rendered(), {"fleetKey": {"existingSecret": "theirs"}}
    for values in ({"locked": False}, {"locked": True}, key | {"locked": True}):
        assert rendered(values) == plain


def settings_of(values: dict[str, Any], folder: Path, chart: Path = CHART) -> list[Settings]:
    """The settings of serve and of a node."""
    file = folder / "config.toml"
    file.write_text(rendered(values, chart)["ConfigMap", "strew"]["data"]["config.toml"])
    return [load(environ={}, config_path=file, role=role).settings for role in ("serve", "node")]


@pytest.mark.slow
def test_pods_restart_only_for_what_they_read() -> None:
    key = {"fleetKey": {"value": "cd" * 32}}
    before = templates(key)

    def restarts(values: dict[str, Any]) -> list[bool]:
        return [old != new for old, new in zip(before, templates(key | values), strict=True)]

    assert restarts({"serve": {"settings": {"keep": 5}}}) == [True, False]
    assert restarts({"node": {"settings": {"keep": 5}}}) == [False, True]
    assert restarts({"fleetKey": {"value": "ab" * 32}}) == [True, False]
    authority = EVERYTHING["caBundle"]
    one, other = (templates({"caBundle": text}) for text in (authority, authority * 2))
    assert one[0] != other[0] and one[1] != other[1]


def test_serve_accepts_all_names_of_its_service_beside_the_given_ones(tmp_path: Path) -> None:
    values = {"clusterDomain": "internal", "serve": {"settings": {"allow-host": "strew.example"}}}
    serve, _ = settings_of(values, tmp_path)
    endings = ("", ".files", ".files.svc", ".files.svc.internal")
    assert set(serve.allow_host) == {"strew.example", *(f"strew-serve{end}" for end in endings)}


@pytest.mark.slow
def test_the_values_of_the_last_chart_get_the_new_defaults(tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` takes no defaults from the new values.yaml."""
    chart = shutil.copytree(CHART, tmp_path / "new")
    shutil.copy(source() / "values.yaml", chart)
    assert settings_of({}, tmp_path, chart) == settings_of({}, tmp_path)
    for old, new in zip(templates({}, chart), templates({}), strict=True):
        assert old["spec"]["containers"] == new["spec"]["containers"]


def test_what_the_kubelet_needs_stays_free_unless_the_user_says_so() -> None:
    text = rendered({"serve": {"settings": {"keep-free": 0}}})["ConfigMap", "strew"]["data"]
    settings = tomllib.loads(text["config.toml"])
    assert (settings["serve"]["keep-free"], settings["node"]["keep-free"]) == (0, "15%")


@pytest.mark.slow
def test_all_containers_have_requests_and_nodes_are_critical() -> None:
    serve, node = pods({"mirror": {"enabled": True}, "volumes": {"enabled": True}})
    for pod in (serve, node):
        for container in (*pod["initContainers"], *pod["containers"]):
            assert set(container["resources"]["requests"]) == {"cpu", "memory"}
    (scope,) = rendered()["ResourceQuota", "strew-critical"]["spec"]["scopeSelector"][
        "matchExpressions"
    ]
    assert scope["values"] == [node["priorityClassName"]] == ["system-node-critical"]

    low = {"limits": {"memory": "100Mi"}}
    values = {"node": {"resources": low, "priorityClassName": ""}}
    assert pods(values)[1]["containers"][0]["resources"] == low, "no request above the limit"
    assert "critical" not in json.dumps(list(rendered(values).values()))


@pytest.mark.slow
def test_pods_get_the_given_annotations_volumes_and_family() -> None:
    for template in templates(EVERYTHING):
        container = template["spec"]["containers"][0]
        assert template["metadata"]["annotations"]["example.com/team"] == "files"
        assert EXTRAS["extraVolumes"][0] in template["spec"]["volumes"]
        assert EXTRAS["extraVolumeMounts"][0] in container["volumeMounts"]
        assert re.search(r'"STREW_LISTEN", "value": "\[::\]:730', json.dumps(container))
    assert rendered(EVERYTHING)["Service", "strew-serve"]["spec"]["ipFamilies"] == ["IPv6"]


@pytest.mark.slow
def test_a_tag_that_all_builds_have_is_pulled_at_each_start() -> None:
    def images(**image: str) -> set[tuple[str, str]]:
        text = json.dumps(list(rendered({"image": image, "volumes": {"enabled": True}}).values()))
        return set(re.findall(r'"image": "(.*?)", "imagePullPolicy": "(.*?)"', text))

    version, digest = VERSION.replace(".dev", "-dev"), "sha256:" + "0" * 64
    policy = "Always" if version.endswith("-dev") else "IfNotPresent"
    assert images() == {(f"strew:{version}", policy)}
    assert images(tag="7") == {("strew:7", "IfNotPresent")}
    assert images(tag="7", digest=digest) == {(f"strew:7@{digest}", "IfNotPresent")}


@pytest.mark.slow
def test_labels_reach_all_objects_but_no_selector() -> None:
    manifests = rendered(EVERYTHING)
    for manifest in manifests.values():
        assert manifest["metadata"]["labels"]["owner"] == "platform"
        assert "platform" not in json.dumps(manifest.get("spec", {}).get("selector"))
    for template in templates(EVERYTHING):
        assert {"owner": "platform", "team": "files"}.items() < template["metadata"][
            "labels"
        ].items()
    for name in ("strew", "strew-serve"):
        account = manifests["ServiceAccount", name]["metadata"]
        assert account["annotations"] == EVERYTHING["serviceAccount"]["annotations"]


def test_nodes_keep_to_real_machines_with_linux_whatever_the_affinity() -> None:
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    terms = [{"matchExpressions": [{"key": key, "operator": "Exists"}]} for key in ("gpu", "tpu")]
    given = {"affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": terms}}}}
    for values, own in (({}, [[]]), (given, [["gpu"], ["tpu"]])):
        _, node = pods({"node": values | {"nodeSelector": {"disk": "large"}}})
        assert node["nodeSelector"] == {"disk": "large", "kubernetes.io/os": "linux"}
        found = node["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]
        keys = [[rule["key"] for rule in term["matchExpressions"]] for term in found]
        assert keys == [[*first, "eks.amazonaws.com/compute-type", "type"] for first in own]


@pytest.mark.slow
def test_nodes_with_volumes_follow_only_what_is_given(tmp_path: Path) -> None:
    def follow(is_enabled: bool, **node: list[str]) -> tuple[str, ...]:
        return settings_of({"volumes": {"enabled": is_enabled}, "node": node}, tmp_path)[1].follow

    assert (follow(False), follow(False, follow=[])) == (("*:*",), ())
    assert (follow(True), follow(True, follow=["a:*"])) == ((), ("a:*",))


def test_nodes_join_each_tracker_by_a_name_that_it_accepts(tmp_path: Path) -> None:
    serve, node = settings_of({"serve": EVERYTHING["serve"] | {"replicas": 8}}, tmp_path)
    hosts = [f"strew-serve-{number}.strew-serve.files.svc" for number in range(8)]
    assert [address.host for address in node.join] == hosts
    assert set(hosts) < set(serve.allow_host)


@pytest.mark.slow
@pytest.mark.guard("A machine cannot pass as another")
def test_only_the_trackers_may_write_the_join_token() -> None:
    values = {"zones": {"label": ""}}
    serve, node = pods(values)
    (subject,) = rendered(values)["RoleBinding", "strew-join"]["subjects"]
    assert subject["name"] == serve["serviceAccountName"] != node["serviceAccountName"]
    assert serve["automountServiceAccountToken"]


def test_serve_has_no_volume_that_stops_a_drain() -> None:
    assert "emptyDir" not in json.dumps(pods(EVERYTHING)[0])


@pytest.mark.slow
def test_pods_get_credentials_and_a_selinux_type_only_on_request() -> None:
    serve, node = pods(EVERYTHING)
    assert node["securityContext"]["seLinuxOptions"] == {"type": "spc_t"}
    assert "seLinuxOptions" not in serve["securityContext"]
    for pod in (serve, node):
        assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "tokens"}}]
    assert not re.search("seLinuxOptions|envFrom", json.dumps(pods({"sources": None})))


def test_a_new_pod_leaves_the_modes_on_the_volume_alone() -> None:
    assert pods({})[0]["securityContext"]["fsGroupChangePolicy"] == "OnRootMismatch"


def test_temporary_files_of_serve_are_on_its_volume() -> None:
    container = pods({})[0]["containers"][0]
    (folder,) = [entry["value"] for entry in container["env"] if entry["name"] == "TMPDIR"]
    assert {"name": "data", "mountPath": folder} in container["volumeMounts"]


def test_the_mirror_adds_to_the_settings_and_never_serves_strews_image(tmp_path: Path) -> None:
    given = {"mirror": "hf", "mirror-upstream": ["files.example"]}
    values = {"node": {"settings": given}, "image": {"repository": "registry.example:5000/strew"}}
    of_serve, settings = settings_of(EVERYTHING | values, tmp_path)
    assert (settings.mirror, settings.oci_private) == (("hf", "oci"), "own")
    assert settings.mirror_upstream == ("files.example", "http://registry.example:5000")
    assert settings.oci_skip == ("registry.example:5000/strew",)
    assert (of_serve.mirror, of_serve.mirror_upstream) == ((), settings.mirror_upstream[1:])


@pytest.mark.parametrize(
    ("runtime", "folder"),
    [("containerd", "/etc/containerd/certs.d"), ("cri-o", "/etc/containers/registries.conf.d")],
)
def test_the_mirror_writes_to_one_folder_of_the_runtime(runtime: str, folder: str) -> None:
    _, node = pods({"mirror": {"enabled": True, "runtime": runtime}})
    paths = {volume["name"]: volume.get("hostPath") for volume in node["volumes"]}
    container = node["containers"][1]
    written = [mount["name"] for mount in container["volumeMounts"] if not mount.get("readOnly")]
    assert [paths[name]["path"] for name in written] == [folder]
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_settings_may_be_left_empty() -> None:
    empty = {"serve": {"settings": None}, "node": {"settings": None}, "mirror": {"enabled": True}}
    assert 'mirror = ["oci"]' in rendered(empty)["ConfigMap", "strew"]["data"]["config.toml"]


@pytest.mark.slow
def test_logins_for_registries_and_the_mirror_are_there_only_on_request() -> None:
    for pod in pods(EVERYTHING):
        file = {"name": "REGISTRY_AUTH_FILE", "value": "/etc/strew/registries.json"}
        items = [{"key": ".dockerconfigjson", "path": "registries.json"}]
        assert file in pod["containers"][0]["env"]
        assert json.dumps({"name": "logins", "items": items}) in json.dumps(pod["volumes"])
    for off in (None, EVERYTHING["mirror"] | {"enabled": False}):
        manifests = rendered({"mirror": off})
        assert not re.search("mirror|oci|REGISTRY|logins", json.dumps(list(manifests.values())))


def test_monitoring_has_the_alerts_and_the_dashboard_of_the_repository() -> None:
    manifests = rendered(EVERYTHING)
    alerts = yaml.safe_load((DEPLOY / "prometheus/alerts.yml").read_text())
    assert manifests["PrometheusRule", "strew"]["spec"] == alerts
    dashboard = manifests["ConfigMap", "strew-dashboard"]["data"]["strew.json"]
    assert json.loads(dashboard) == json.loads((DEPLOY / "grafana/strew.json").read_text())
    monitor = manifests["ServiceMonitor", "strew"]["spec"]
    (endpoint,) = monitor["endpoints"]
    assert (endpoint["scheme"], endpoint["tlsConfig"]["serverName"]) == ("https", NODE_HOST)
    for name in ("strew-serve", "strew-node"):
        service = manifests["Service", name]
        assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
        assert service["metadata"]["labels"][monitor["jobLabel"]] == "strew", "the alerts' job"
        assert endpoint["port"] in {port["name"] for port in service["spec"]["ports"]}


# --- the commands of the containers --------------------------------------------------------------

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount/"


class Machines(BaseHTTPRequestHandler):
    """The part of Kubernetes' API that gives the labels of a machine."""

    def __init__(self, labels: dict[str, str], *arguments: Any) -> None:
        self._labels = labels
        super().__init__(*arguments)

    def do_GET(self) -> None:
        known = self.path == "/api/v1/nodes/machine-1"
        allowed = self.headers["Authorization"] == "Bearer account"
        self.send_response(200 if known and allowed else 403)
        self.end_headers()
        self.wfile.write(json.dumps({"metadata": {"labels": self._labels}}).encode())

    def log_message(self, *_: object) -> None:
        """Keep requests out of the test's output."""


class Cluster:
    """Runs the container that finds the zone as a process, with a stand-in for the API server."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.env = environment(folder)
        self.labels = {REGION: "eu", ZONE: "eu-1a"}
        self._started: list[subprocess.Popen[str]] = []

    def __enter__(self) -> Self:
        account = self.folder / "account"
        account.mkdir()
        (account / "token").write_text("account")
        assert run("key", "ca", str(account), env=self.env, cwd=self.folder).code == 0
        (account / "ca.pem").rename(account / "ca.crt")
        shutil.copy(account / "ca.crt", account / "ca.pem")
        words = ("key", "issue", "api", "--ca", str(account), "--host", "127.0.0.1")
        assert run(*words, env=self.env, cwd=self.folder).code == 0
        self._api = HTTPServer(("127.0.0.1", 0), partial(Machines, self.labels))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "api.pem", self.folder / "api.key")
        self._api.socket = context.wrap_socket(self._api.socket, server_side=True)
        self._thread = threading.Thread(target=self._api.serve_forever, args=(0.01,))
        self._thread.start()
        self.env |= {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self._api.server_port),
        }
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._started:
            process.kill()
            print(process.args, process.communicate()[0], sep="\n")  # for a test that fails
        self._api.shutdown()
        self._thread.join()
        self._api.server_close()

    def _localized(self, pod: str, text: str) -> str:
        """The text with folders of the test in place of the container's."""
        shared = self.folder / pod / "shm"
        shared.mkdir(parents=True, exist_ok=True)
        return text.replace("/dev/shm", str(shared)).replace(ACCOUNT, f"{self.folder}/account/")

    def start(self, container: dict[str, Any], pod: str, **injected: str) -> subprocess.Popen[str]:
        """The process of a container. `injected` are variables that come from the cluster."""
        words = [*container["command"], *container.get("args", ())]
        given = {
            entry["name"]: entry["value"] for entry in container.get("env", ()) if "value" in entry
        }
        env = {name: self._localized(pod, value) for name, value in given.items()}
        path = f"{Path(sys.executable).parent}:{self.env['PATH']}"
        process = subprocess.Popen(
            [self._localized(pod, word) for word in words],
            env=self.env | env | injected | {"PATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._started.append(process)
        return process

    def zone(self, pod: dict[str, Any], labels: dict[str, str]) -> str:
        """The zone that strew gets in a pod, on a machine with these labels."""
        self.labels.clear()
        self.labels.update(labels)
        process = self.start(pod["initContainers"][-1], "pod", MACHINE="machine-1")
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, output
        text = (self.folder / "pod/shm/zone").read_text()
        return load(environ=self.env | {"STREW_ZONE": text}).settings.zone


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


def zone_of_metrics(values: dict[str, Any], labels: dict[str, str]) -> str:
    """What Prometheus makes of a machine's labels with the rules of the ServiceMonitor."""
    monitor = rendered(values | {"monitoring": {"serviceMonitor": {"enabled": True}}})
    target = {
        "__meta_kubernetes_node_label_" + re.sub(r"\W", "_", name): value
        for name, value in labels.items()
    }
    for rule in monitor["ServiceMonitor", "strew"]["spec"]["endpoints"][0]["relabelings"]:
        joined = rule["separator"].join(target.get(name, "") for name in rule["sourceLabels"])
        if found := re.fullmatch(rule["regex"], joined):
            target[rule["targetLabel"]] = found[1]
    return target.get("zone", "")


ALL_LEVELS = {REGION: "eu", ZONE: "fra", RACK: "rack7"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zones", "labels", "zone"),
    [
        ({}, ALL_LEVELS, "eu/fra"),
        ({}, {ZONE: "z" * 63}, "z" * 63),
        ({}, {REGION: "eu", ZONE: ""}, "eu"),
        ({}, {}, ""),
        ({"labelsBelow": [RACK]}, ALL_LEVELS, "eu/fra/rack7"),
        ({"labelsBelow": [RACK]}, {REGION: "eu", RACK: "rack7"}, "eu/rack7"),
        ({"label": RACK}, ALL_LEVELS, "eu/rack7"),
        ({"label": REGION}, ALL_LEVELS, "eu"),
        ({"labelsAbove": None, "labelsBelow": None}, ALL_LEVELS, "fra"),  # as with --reuse-values
    ],
)
def test_labels_are_the_levels_of_the_zone_in_strew_and_in_metrics(
    cluster: Cluster, zones: dict[str, Any], labels: dict[str, str], zone: str
) -> None:
    serve, node = pods({"zones": zones})
    for field in ("command", "env"):
        assert serve["initContainers"][-1][field] == node["initContainers"][-1][field]
    assert cluster.zone(node, labels) == zone_of_metrics({"zones": zones}, labels) == zone


def test_an_empty_label_switches_all_levels_off() -> None:
    manifests = rendered(EVERYTHING | {"zones": {"label": "", "labelsBelow": [RACK]}})
    assert not re.search("LABELS|relabelings|ClusterRole", json.dumps(list(manifests.values())))


@pytest.mark.slow
def test_long_zones_stay_different_and_keep_their_levels(cluster: Cluster) -> None:
    _, node = pods({"zones": {"labelsBelow": [RACK]}})
    one, two = "x" * 62 + "1", "x" * 62 + "2"
    machines = [
        *((one, one, one), (one, one, two), (one, two, one), (two, one, one), (one, "a", "b")),
        *(("r" * 40, "a", "b"), ("r" * 40, "a", one), ("r" * 40, one, "b")),
    ]
    zones = [
        cluster.zone(node, dict(zip(ALL_LEVELS, values, strict=True))).split("/")
        for values in machines
    ]
    assert {len(levels) for levels in zones} == {3}
    for (first, its_zone), (second, other) in combinations(zip(machines, zones, strict=True), 2):
        for depth in (1, 2, 3):
            assert (its_zone[:depth] == other[:depth]) == (first[:depth] == second[:depth])


def test_the_most_and_longest_levels_fit(cluster: Cluster) -> None:
    _, node = pods({"zones": {"labelsAbove": [*"abc"], "label": "d", "labelsBelow": [*"efg"]}})
    assert cluster.zone(node, dict.fromkeys("abcdefg", "x" * 63)).count("/") == 6


@pytest.fixture
def example(tmp_path: Path) -> Path:
    """The example chart with its dependency."""
    chart = shutil.copytree(DEPLOY / "helm/example", tmp_path / "example")
    shutil.copytree(DEPLOY / "helm/strew-fetch", chart / "charts/strew-fetch")
    return chart


@pytest.mark.slow
def test_the_example_is_valid_and_has_no_fleet_key(example: Path) -> None:
    pod = rendered(chart=example)["Pod", "strew"]
    validating.validate(pod, KUBERNETES[0], strict=True)
    assert "STREW_TOKEN" in json.dumps(pod) and "fleet" not in json.dumps(pod).lower()
    both = helm("template", "strew", example, values={"access": {"keySecret": "strew"}})
    assert "either tokenSecret or keySecret" in both.stderr


def test_the_deployment_of_the_guide_is_valid() -> None:
    deployment = yaml.safe_load((DEPLOY / "kubernetes/server.yaml").read_text())
    validating.validate(deployment, KUBERNETES[0], strict=True)


@pytest.mark.slow
@pytest.mark.guard("lost data")
def test_init_containers_give_a_pod_several_models_that_all_can_read(
    example: Path, tmp_path: Path
) -> None:
    volume = tmp_path / "volume"
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")

        def fetch(reference: str, **access: str) -> subprocess.CompletedProcess[str]:
            given = {"tokenSecret": None, "keySecret": "key", "port": serve.port, **access}
            pod = rendered({"reference": reference, "access": given}, example)["Pod", "strew"]
            (container,) = pod["spec"]["initContainers"]
            assert container["name"] == access.get("name", "strew-fetch")
            env = {
                it["name"]: it.get("value", "").replace("/fetched", str(volume))
                for it in container["env"]
            }
            path = f"{Path(sys.executable).parent}:{fleet.env['PATH']}"
            env |= {"MACHINE": serve.host, "POD": "1", "STREW_KEEP_FREE": "0", "PATH": path}
            env = fleet.env | env | {"STREW_FLEET_KEY": fleet.key.text}
            return subprocess.run(container["command"], env=env, capture_output=True, text=True)

        for seed, name in enumerate(("base", "adapter", "other")):
            make_file(tmp_path / name / "model/weights", 1000, seed).chmod(0o600)
            fleet.publish(tmp_path / name / "model", f"{name}:1", serve)
        make_file(volume / "secret", 1).chmod(0o600)
        assert fetch("base:1").returncode == 0
        assert fetch("adapter:1", name="second", folder="adapter").returncode == 0
        for name, path in (("base", "model/weights"), ("adapter", "adapter/model/weights")):
            assert (volume / path).read_bytes() == (tmp_path / name / "model/weights").read_bytes()
            assert (volume / path).stat().st_mode & 0o777 == 0o644
        assert (volume / "secret").stat().st_mode & 0o777 == 0o600
        for _ in range(2):  # the kubelet starts it again
            clash = fetch("other:1", name="third")
            assert clash.returncode == 2 and "give each a folder" in clash.stdout


@pytest.mark.slow
def test_serve_starts_on_a_volume_that_was_opened_to_the_group(tmp_path: Path) -> None:
    """The kubelet did that for each new pod of earlier charts."""
    file = make_file(tmp_path / "source/tree/file", 100_000)
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        publisher = serve.running.event("listening")["publisher"]
        fleet.publish(file.parent, "app:1", serve)
        assert serve.running.stop() == 0
        for path in (serve.data, *serve.data.rglob("*")):
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        serve.start()
        assert (serve.data / "publisher.key").stat().st_mode & 0o777 == 0o600
        got = fleet.call("get", "app:1", "--at", serve.at, "--trust", publisher, "-o", "copy")
        assert got.code == 0, got.err
        assert (tmp_path / "copy/file").read_bytes() == file.read_bytes()


CONFINED = """
root=$0
mount --bind "$root/etc/containerd/certs.d" "$root/etc/containerd/certs.d"
mount --rbind "$root" "$root"
mount -o remount,bind,ro "$root"
exec setpriv --no-new-privs --bounding-set=-all --inh-caps=-all "$@"
"""
"""The mounts and the rights of the container that writes the runtime's files."""


@pytest.mark.slow
def test_the_runtime_has_the_mirror_only_while_the_node_answers(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can mount")
    hosts = tmp_path / "etc/containerd/certs.d"
    (hosts / "quay.io").mkdir(parents=True)
    (hosts / "quay.io/hosts.toml").write_text(theirs := '[host."https://cache.example"]\n')

    def is_restored() -> bool:
        return (
            os.listdir(hosts) == ["quay.io"]
            and (hosts / "quay.io/hosts.toml").read_text() == theirs
        )

    with Fleet(tmp_path, empty=True) as fleet:
        node = fleet.member("one", "--mirror", "oci", "--mirror-upstream", "registry.example")
        _, pod = pods({"mirror": {"enabled": True}, "node": {"port": node.port}})
        container = pod["containers"][1]
        words = [*container["command"][1:], *container["args"]]
        watching = fleet.start(
            *(word.replace("=/host", f"={tmp_path}") for word in words),
            wrapped=("unshare", "--mount", "sh", "-ec", CONFINED, str(tmp_path)),
        )
        assert "quay.io is left out" in watching.event("warning")["message"]
        until(lambda: "config_path" in str(watching.events), "the warning about config_path")
        own = hosts / "registry.example/hosts.toml"
        assert node.at in own.read_text()
        node.signal(signal.SIGSTOP)
        until(is_restored, "the removal of a mirror that hangs")
        node.signal(signal.SIGCONT)
        until(own.exists, "the mirror")
        assert watching.stop() == 0 and is_restored()
