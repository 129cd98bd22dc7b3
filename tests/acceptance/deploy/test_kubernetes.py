"""A real API server accepts the manifests. No pod runs, because there is no kubelet.

It needs root, and the packages etcd-server, kubernetes-server and kubernetes-client.
"""

import contextlib
import json
import os
import subprocess
import sys

import pytest

from quorate.base.runtime import make_certificates
from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import program
from tests.contract.supervisor.network import host_of, own_network
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.real]

HOSTS = ",".join(f"quorate-{index}.quorate.quorate.svc" for index in range(3))
ETCD = "http://127.0.0.1:2379"


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory):
    directory, client = tmp_path_factory.mktemp("kubernetes"), program("kubectl", package="kubernetes-client")
    make_certificates(directory, ["server"])
    (directory / "tokens").write_text("only-for-tests,admin,admin,system:masters\n")
    etcd = [program("etcd", package="etcd-server"), f"--data-dir={directory}/etcd"]
    etcd += [f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}"]
    server = [program("kube-apiserver", package="kubernetes-server"), f"--etcd-servers={ETCD}"]
    server += ["--tls-cert-file=server.pem", "--tls-private-key-file=server.key", "--token-auth-file=tokens"]
    server += ["--service-account-key-file=server.pem", "--service-account-signing-key-file=server.key"]
    server += ["--service-account-issuer=test", "--service-cluster-ip-range=10.96.0.0/24"]
    # No controller creates the accounts.
    server += [f"--advertise-address={host_of(100)}", "--disable-admission-plugins=ServiceAccount"]
    login = ["--server=https://127.0.0.1:6443", f"--certificate-authority={directory}/ca.pem", "--token=only-for-tests"]

    def run(*words, given=None):
        command = [client, *login, "--namespace=quorate", "--warnings-as-errors", *map(str, words)]
        variables = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        return subprocess.run(command, input=given, env=variables, capture_output=True, text=True, check=False)

    with contextlib.ExitStack() as stack:
        stack.enter_context(own_network())
        for command in (etcd, server):
            process = stack.enter_context(subprocess.Popen(command, cwd=directory, preexec_fn=die_with_parent))
            stack.callback(process.kill)
        wait_until(lambda: run("get", "--raw=/readyz").stdout == "ok", "the API server", timeout_s=180, interval_s=1)
        yield run


@pytest.mark.parametrize("variant", ["without PostgreSQL", "with PostgreSQL", "waiting for a restore"])
def test_each_variant_is_applied_over_the_last_and_its_pod_is_admitted(kubectl, tmp_path, variant):
    quorate, folder = [sys.executable, "-m", "quorate"], tmp_path / "ops/deploy/kubernetes"
    subprocess.run([*quorate, "cluster", "files", tmp_path / "ops"], check=True)
    options = ["--hosts", HOSTS, "--backups=s3://acme/quorate", "--dns-name=quorate.quorate.svc"]
    text = (folder / "kustomization.yaml").read_text()
    if variant != "without PostgreSQL":
        options.append("--run-postgresql")
        text = text.replace("# cluster/postgresql.pem", "cluster/postgresql.pem")
    if variant == "waiting for a restore":
        text = text.replace("# patches:", "patches:")
    (folder / "kustomization.yaml").write_text(text)
    subprocess.run([*quorate, "init", folder / "cluster", *options], check=True, env={"PATH": os.environ["PATH"]})

    applied = kubectl("apply", "--validate=strict", "--kustomize", folder)

    assert applied.returncode == 0, applied.stderr
    secret = json.loads(kubectl("get", "secret/quorate-nodes", "--output=json").stdout)
    assert ("postgresql.key" in secret["data"]) == (variant != "without PostgreSQL")
    wanted = json.loads(kubectl("get", "statefulset/quorate", "--output=json").stdout)["spec"]
    spec = wanted["template"]["spec"]
    for name in (claim["metadata"]["name"] for claim in wanted["volumeClaimTemplates"]):
        spec["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "quorate-0"}, "spec": spec}
    admitted = kubectl("create", "--dry-run=server", "--filename=-", given=json.dumps(pod))
    assert admitted.returncode == 0, admitted.stderr
    spec["securityContext"] = {}
    assert "violates PodSecurity" in kubectl("create", "--dry-run=server", "--filename=-", given=json.dumps(pod)).stderr
