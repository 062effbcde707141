//! S3 servers on loopback. Their objects are read with curl and gzip, so that tests do not rely on the code that wrote them.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::cluster::{Host, NodeConfig};
use crate::{Daemon, Interrupt, free_ports, process};

const BUCKET: &str = "history";
const REGION: &str = "us-east-1";
const ACCESS_KEY: &str = "taskd-test";
const SECRET_KEY: &str = "secret-of-the-test-server";
/// Time for a server to accept writes, and for one run of curl or gzip.
const WITHIN: Duration = Duration::from_secs(120);

/// Serves only moto's S3 backend. Its full server would also import and expose every other service.
const MOTO: &str = "import sys
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug.serving import make_server
make_server(sys.argv[1], int(sys.argv[2]), create_backend_app('s3'), threaded=True).serve_forever()";

/// An S3 server with one bucket. Dropping it kills the server.
#[derive(Debug)]
pub struct Server {
    /// The server's process.
    pub process: Daemon,
    address: SocketAddrV4,
    command: Command,
    dir: PathBuf,
    /// The Unix sockets that the server leaves at fixed paths.
    sockets: Vec<String>,
}

impl Server {
    /// Prepares moto, which keeps its objects in memory. `packages` is the directory into which it was installed.
    pub fn moto(packages: &Path, dir: &Path, host: &Host) -> Result<Self> {
        // No other process uses this address, so the port stays free while Python starts.
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let own = Ipv4Addr::new(127, 64 | high, middle, low);
        let address = SocketAddrV4::new(own, free_ports(own, 1)?);
        let mut command = host.command("python3");
        command.args(["-S", "-c", MOTO]).args([address.ip().to_string(), address.port().to_string()]);
        command.env("PYTHONPATH", packages);
        Self::new("moto", address, command, dir, Vec::new())
    }

    /// Prepares SeaweedFS, which verifies signatures and keeps its objects across restarts.
    pub fn seaweedfs(weed: &Path, dir: &Path, host: &Host) -> Result<Self> {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_ports(Ipv4Addr::LOCALHOST, 8)?);
        let (data, mut sockets) = (dir.join("seaweedfs"), Vec::new());
        fs::create_dir_all(&data)?;
        let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let identity = json!({ "name": "taskd", "credentials": credentials, "actions": ["Admin"] });
        fs::write(data.join("s3.json"), json!({ "identities": [identity] }).to_string())?;
        let mut command = host.command(weed);
        command.current_dir(&data).args(["server", "-dir=.", "-s3", "-s3.config=s3.json", "-s3.iam=false"]);
        command.args([format!("-ip={}", address.ip()), format!("-ip.bind={}", address.ip())]);
        for (service, port) in ["s3", "master", "volume", "filer"].iter().zip((address.port()..).step_by(2)) {
            command.args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={}", port + 1)]);
            sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", port + 1));
        }
        command.args(["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.max=32", "-volume.minFreeSpace=64MiB", "-volume.preStopSeconds=0"]);
        Self::new("seaweedfs", address, command, dir, sockets)
    }

    fn new(
        name: &str,
        address: SocketAddrV4,
        mut command: Command,
        dir: &Path,
        sockets: Vec<String>,
    ) -> Result<Self> {
        // Both servers contain AWS clients, which must not search for credentials.
        command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let credentials = format!("AWS_ACCESS_KEY_ID = {ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY = {SECRET_KEY}\n");
        let file = dir.join("s3-credentials");
        fs::write(&file, credentials)?;
        fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        let process = Daemon::new(name, dir.join(format!("{name}.log")));
        Ok(Self { process, address, command, dir: dir.to_owned(), sockets })
    }

    /// Returns the server's `IP:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Makes a node archive to the bucket through `address`, which is that of the server or of a proxy for it.
    pub fn configure(&self, config: &mut NodeConfig, address: &str) {
        config.set_quoted("archive.url", format!("s3://{BUCKET}/taskd"));
        config.set_quoted("archive.endpoint", format!("http://{address}"));
        config.set_quoted("archive.region", REGION);
        config.set_quoted("archive.credentials_file", self.dir.join("s3-credentials"));
    }

    /// Starts the server, and waits until the bucket exists and accepts writes.
    pub fn start(&mut self, interrupt: &Interrupt) -> Result<()> {
        self.process.start(&mut self.command)?;
        let mut last = Ok(());
        let ready = interrupt.until(WITHIN, || {
            if let Some(status) = self.process.ended()? {
                bail!("{} exited ({status}):\n{}", self.process.name(), self.process.last_words());
            }
            if std::net::TcpStream::connect(self.address).is_err() {
                return Ok(None);
            }
            // This fails after a restart, because the bucket exists.
            let _ = run(self.curl().args(["--request", "PUT"]).arg(self.url("")));
            last = self.put("ready", "yes");
            Ok(last.is_ok().then_some(()))
        })?;
        ready.with_context(|| {
            format!("{} does not serve: {last:?}\n{}", self.process.name(), self.process.last_words())
        })
    }

    /// Creates or replaces an object.
    pub fn put(&self, key: &str, content: &str) -> Result<()> {
        let mut curl = self.curl();
        curl.args(["--request", "PUT", "--header", "Content-Type: text/plain", "--data-raw", content]);
        run(curl.arg(self.url(&format!("/{key}")))).map(drop)
    }

    /// Returns the sorted keys of the archive files of one kind, such as `tasks`, or of all kinds if `kind` is empty.
    pub fn files(&self, kind: &str) -> Result<Vec<String>> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            // Older versions of curl sign the query as it is, so it must be in canonical form.
            let marker = keys.last().map(|key| format!("?marker={}", key.replace('/', "%2F")));
            let page = run(self.curl().arg(self.url(&marker.unwrap_or_default())))?;
            keys.extend(page.split("<Key>").skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.into())));
            if !page.contains("<IsTruncated>true") {
                break;
            }
        }
        keys.retain(|key| key.ends_with(".jsonl.gz") && key.contains(&format!("/{kind}")));
        keys.sort();
        Ok(keys)
    }

    /// Downloads archive files and returns all of their records.
    pub fn records(&self, keys: &[String]) -> Result<Vec<Value>> {
        let (download, mut records) = (self.dir.join("download.gz"), Vec::new());
        for keys in keys.chunks(500) {
            let mut curl = self.curl();
            curl.args(keys.iter().map(|key| self.url(&format!("/{key}"))));
            let output = curl.stdout(fs::File::create(&download)?).output()?;
            ensure!(output.status.success(), "curl failed: {}", String::from_utf8_lossy(&output.stderr));
            for line in run(Command::new("gzip").arg("-dc").arg(&download))?.lines() {
                records.push(serde_json::from_str(line).with_context(|| format!("invalid record: {line}"))?);
            }
        }
        Ok(records)
    }

    fn url(&self, suffix: &str) -> String {
        format!("http://{}/{BUCKET}{suffix}", self.address)
    }

    fn curl(&self) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail", "--fail-early", "--noproxy", "*"]);
        curl.args(["--max-time", "60", "--aws-sigv4", &format!("aws:amz:{REGION}:s3")]);
        curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        for socket in &self.sockets {
            let _ = fs::remove_file(socket);
        }
    }
}

fn run(command: &mut Command) -> Result<String> {
    let output = process::output(command, WITHIN)?;
    ensure!(output.status.success(), "{} failed: {}", command.get_program().display(), output.stderr.trim());
    Ok(output.stdout)
}
