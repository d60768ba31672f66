"""A real etcd, API server, controller manager and scheduler, and a client for them. Use it in a sandbox."""

import http.client
import json
import secrets
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

from netns.polling import WAIT_MAX_S, wait_until

from .programs import attempt, run

Object = dict[str, Any]

ADDRESS = "10.0.0.1"
API_PORT = 6443
SERVICE_RANGE = "10.96.0.0/16"
NAMESPACE = "namespaces/default"
CERTIFICATE = "kubernetes.crt"
KEY = "kubernetes.key"

# The node lifecycle controller is absent, because no kubelet sends heartbeats.
CONTROLLERS = (
    "statefulset,job,cronjob,disruption,garbagecollector,serviceaccount,root-ca-cert-publisher,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)


class MissingError(Exception):
    """An object does not exist, or another has taken its name."""


class ControlPlane:
    """With `topology_labels`, pods get the zone label of their machine, as from Kubernetes 1.35 on."""

    def __init__(self, topology_labels: bool) -> None:
        run("ip link set lo up")
        run(f"ip address add {ADDRESS} dev lo")
        self._token = _create_credentials()
        self._tls = ssl.create_default_context(cafile=CERTIFICATE)

        # /run is in memory, so a busy disk can't stall etcd.
        etcd = "http://127.0.0.1:2379"
        _spawn(f"etcd --data-dir=/run/etcd --listen-client-urls={etcd} --advertise-client-urls={etcd}")
        _spawn(
            f"kube-apiserver --etcd-servers={etcd} --advertise-address={ADDRESS} --secure-port={API_PORT}"
            f" --tls-cert-file={CERTIFICATE} --tls-private-key-file={KEY} --token-auth-file=tokens.csv"
            f" --service-account-key-file={KEY} --service-account-signing-key-file={KEY}"
            " --service-account-issuer=https://kubernetes.default.svc --authorization-mode=RBAC"
            f" --service-cluster-ip-range={SERVICE_RANGE} --disable-admission-plugins=TaintNodesByCondition"
            f" --feature-gates=PodTopologyLabelsAdmission={topology_labels}"
        )
        wait_until("the API server is ready", lambda: attempt("kubectl get --raw /readyz").returncode == 0)

        flags = "--kubeconfig=.kube/config --leader-elect=false --secure-port=0"
        _spawn(f"kube-controller-manager {flags} --controllers={CONTROLLERS} --root-ca-file={CERTIFICATE}")
        _spawn(f"kube-scheduler {flags}")
        wait_until("the controllers run", lambda: self.items("serviceaccounts"))
        run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")

    def items(self, resource: str) -> list[Object]:
        return list(self.get(resource)["items"])

    def get(self, path: str) -> Object:
        return self.request("GET", f"{NAMESPACE}/{path}")

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Calls the core API, which costs far less than a run of kubectl."""
        encoding = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{encoding}"}
        connection = http.client.HTTPSConnection(ADDRESS, API_PORT, timeout=WAIT_MAX_S, context=self._tls)
        with closing(connection):
            connection.request(method, f"/api/v1/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            answer: Object = json.load(response)

        if response.status < 300:
            return answer
        if response.status == 404 or answer["reason"] == "Conflict" or "metadata.uid" in answer["message"]:
            raise MissingError(path)
        raise AssertionError(f"{method} {path}: {answer['message']}")


def is_ready(pod: Object) -> bool:
    """Whether a Service should use the pod."""
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def _create_credentials() -> str:
    """Writes the servers' certificate and the sandbox's kubeconfig, and returns the administrator's token."""
    run(
        f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout {KEY} -out {CERTIFICATE}"
        f" -addext subjectAltName=IP:{ADDRESS},DNS:kubernetes.default.svc"
    )
    token = secrets.token_hex()
    Path("tokens.csv").write_text(f"{token},admin,admin,system:masters\n")

    server = f"https://{ADDRESS}:{API_PORT}"
    run(f"kubectl config set-cluster test --server={server} --certificate-authority={CERTIFICATE}")
    run(f"kubectl config set-credentials admin --token={token}")
    run("kubectl config set-context test --cluster=test --user=admin")
    run("kubectl config use-context test")
    return token


def _spawn(command: str) -> None:
    words = command.split()
    with Path(f"{words[0]}.log").open("w") as log:
        subprocess.Popen(words, stdout=log, stderr=log)
