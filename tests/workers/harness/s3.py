"""SeaweedFS on loopback, with the options of `tests/harness/src/s3.rs`."""

import json
import shutil
from pathlib import Path

from .cluster import Settings
from .processes import Process, free_port, is_listening, run

BUCKET = "documents"
REGION = "us-east-1"
ACCESS_KEY = "taskd-test"
SECRET_KEY = "secret-of-the-test-server"
SERVICES = ("s3", "master", "volume", "filer")


class SeaweedFS:
    """A server with one bucket. It verifies signatures, and keeps its objects across restarts."""

    def __init__(self, weed: Path, directory: Path) -> None:
        self._weed = weed
        self._data = directory / "seaweedfs"
        self._data.mkdir()
        # Each service has an HTTP port, and the next one for gRPC.
        self._port = free_port(range(2 * len(SERVICES)))
        self._ports = {service: self._port + 2 * index for index, service in enumerate(SERVICES)}
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "taskd", "credentials": credentials, "actions": ["Admin"]}
        (self._data / "s3.json").write_text(json.dumps({"identities": [identity]}))
        file = directory / "s3-credentials"
        file.write_text(f"AWS_ACCESS_KEY_ID = {ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY = {SECRET_KEY}\n")
        file.chmod(0o600)
        self.settings: Settings = {
            "archive.url": f"s3://{BUCKET}/taskd",
            "archive.endpoint": f"http://127.0.0.1:{self._port}",
            "archive.region": REGION,
            "archive.credentials_file": str(file),
        }
        self.start()

    def start(self) -> None:
        flags = [
            "-dir=.",
            "-s3",
            "-s3.config=s3.json",
            "-s3.iam=false",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]
        for service, port in self._ports.items():
            flags += [f"-{service}.port={port}", f"-{service}.port.grpc={port + 1}"]
        flags += ["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
        flags += ["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]
        flags += ["-volume.max=32", "-volume.minFreeSpace=64MiB", "-volume.preStopSeconds=0"]
        # The server contains an AWS client, which must not search for credentials.
        env = {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        log = self._data.with_suffix(".log")
        self.process = Process([self._weed, "server", *flags], log, cwd=self._data, env=env)

    def wait_until_ready(self) -> None:
        """Creates the bucket unless it exists, and waits until it accepts writes."""

        def accepts_writes() -> bool:
            self._put("")
            return self._put("/ready", "--header", "Content-Type: text/plain", "--data-raw", "yes") == "200"

        self.process.until("SeaweedFS listens", lambda: is_listening(self._port))
        self.process.until("SeaweedFS accepts writes", accepts_writes)

    def close(self) -> None:
        """Kills the server, and deletes its data, because pytest retains its directories."""
        self.process.close()
        shutil.rmtree(self._data)
        for service, port in self._ports.items():
            Path(f"/tmp/seaweedfs-{service}-grpc-{port + 1}.sock").unlink(missing_ok=True)

    def _put(self, path: str, *options: str) -> str:
        """Returns the status of the response."""
        curl = ["curl", "--disable", "--silent", "--noproxy", "*", "--max-time", "20", "--request", "PUT"]
        curl += ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        curl += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        curl += ["--output", "/dev/null", "--write-out", "%{http_code}"]
        return run([*curl, *options, f"http://127.0.0.1:{self._port}/{BUCKET}{path}"], check=False)
