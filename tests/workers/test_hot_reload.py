"""Tasks in the development servers of Next.js and Vite, and in a production build of Next.js."""

import contextlib
import http.client
import json
import os
import shutil
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import Node
from harness.processes import DEADLINE_S, Process, free_port, is_listening, run
from harness.sdks import NPM_PACKAGE

pytestmark = pytest.mark.long

APPS = {
    "module": 'new App("shop", { edition: "0.7" })',
    "global": '(globalThis.shop ??= new App("shop", { edition: "0.7" }))',
}
MAIL = """
import { app, define } from "./app.js";
import { greeting } from "./greeting.js";

export const mail = define("mail", () => `${greeting} first`);
mail.onFailure(() => {});
export const order = app.workflow("order", (flow) => flow.run("mail", mail.step()));
app.schedule("digest", "0 8 * * *", mail.step());
"""
OTHER = 'import { define } from "./app.js";\ndefine("mail", () => "other");\n'
# Test mode runs the handler that the app has registered, and not that of the imported task.
ROUTE = """
import { app } from "../../lib/app.js";
import { mail } from "../../lib/mail.js";

export const dynamic = "force-dynamic";

export async function GET() {
  const { state } = await (await mail.submit()).status();
  const tasks = app.testing();
  try {
    return new Response(`${state}: ${await (await mail.submit()).result()}`);
  } finally {
    await tasks.close();
  }
}
"""
VITE = """
import { createServer } from "node:http";
import * as vite from "vite";

const server = await vite.createServer({ server: { middlewareMode: true, ws: false }, appType: "custom" });
const load = process.argv[2] === "runner"
  ? (file) => server.environments.ssr.runner.import(file)
  : (file) => server.ssrLoadModule(file);
createServer(async (request, response) => {
  try {
    const { GET } = await load(`/app${request.url}/route.js`);
    response.end(await (await GET()).text());
  } catch (error) {
    response.writeHead(500).end(error.stack);
  }
}).listen(process.env.PORT, "127.0.0.1");
"""
NEXT = "node node_modules/next/dist/bin/next"
SERVERS = {
    "next-turbopack": f"{NEXT} dev --turbopack --hostname 127.0.0.1",
    "next-webpack": f"{NEXT} dev --webpack --hostname 127.0.0.1",
    "vite-runner": "node server.js runner",
    "vite-loader": "node server.js loader",
}


class Project:
    """An application with the routes `/a` and `/b`, which use the same task."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, node: Node, app: str) -> None:
        self._stack = stack
        self._directory = directory / "shop"
        self._port = free_port()
        self._env = {"TASKD_URL": node.url, "PORT": str(self._port), "NEXT_TELEMETRY_DISABLED": "1"}
        # Turbopack does not follow links that leave the project.
        modules = self._directory / "node_modules"
        installed = provided("TASKD_BUNDLERS") / "node_modules"
        is_same_device = installed.stat().st_dev == directory.stat().st_dev
        copy = os.link if is_same_device else shutil.copy2
        shutil.copytree(installed, modules, symlinks=True, copy_function=copy)
        stack.callback(shutil.rmtree, self._directory, ignore_errors=True)
        shutil.copytree(NPM_PACKAGE / "dist", modules / "taskd-worker/dist")
        shutil.copy(NPM_PACKAGE / "package.json", modules / "taskd-worker")
        self.write("package.json", json.dumps({"type": "module"}))
        self.write("server.js", VITE)
        self.write(
            "lib/app.js",
            f'import {{ App }} from "taskd-worker";\nexport const app = {APPS[app]};\n'
            "export const define = (name, handler) => app.task(name, handler);\n",
        )
        self.write("lib/greeting.js", 'export const greeting = "hello";\n')
        self.write("lib/mail.js", MAIL)
        for route in "ab":
            self.write(f"app/{route}/route.js", ROUTE)

    def write(self, file: str, text: str) -> None:
        path = self._directory / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def edit(self, file: str, old: str, new: str) -> None:
        self.write(file, (self._directory / file).read_text().replace(old, new))

    def run(self, line: str) -> None:
        run(line.split(), self._directory, self._env)

    def serve(self, line: str) -> None:
        log = self._directory.with_name("server.log")
        self._server = Process(line.split(), log, cwd=self._directory, env=self._env, group=True)
        self._stack.callback(self._server.close)
        self._server.until("the server listens", lambda: is_listening(self._port))

    def get(self, path: str) -> str:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, 5 * DEADLINE_S)) as web:
            web.request("GET", path)
            return web.getresponse().read().decode()

    def expect(self, text: str) -> None:
        for path in ("/a", "/b"):
            self._server.until(f"{path} returns {text}", lambda p=path: self.get(p) == f"queued: {text}")

    def log(self) -> str:
        return self._server.output()

    def expect_rejection(self, path: str = "/a") -> None:
        message = "the task shop.mail is already defined"
        self._server.until("a rejection", lambda: message in self.get(path) + self.log())


@pytest.mark.parametrize("app", APPS)
@pytest.mark.parametrize("server", SERVERS)
def test_development_server(
    stack: contextlib.ExitStack, tmp_path: Path, workflow_node: Node, server: str, app: str
) -> None:
    project = Project(stack, tmp_path, workflow_node, app)
    project.serve(SERVERS[server])
    project.expect("hello first")

    project.write("lib/mail.js", "const padding = 0;\n" + MAIL.replace("first", "second"))
    project.expect("hello second")
    project.edit("lib/greeting.js", "hello", "goodbye")
    project.expect("goodbye second")
    project.write("lib/moved.js", MAIL.replace("first", "moved"))
    project.write("lib/mail.js", 'export * from "./moved.js";\n')
    project.expect("goodbye moved")
    assert "already" not in project.log()

    project.write("lib/other.js", OTHER)
    project.write("app/a/route.js", ROUTE + 'import "../../lib/other.js";\n')
    project.expect_rejection()
    project.edit("lib/other.js", '"mail"', '"other"')
    project.expect("goodbye moved")


@pytest.mark.parametrize("server", SERVERS)
def test_a_hook_that_moves_to_another_file_runs_once(
    stack: contextlib.ExitStack, tmp_path: Path, workflow_node: Node, server: str
) -> None:
    project = Project(stack, tmp_path, workflow_node, "global")
    # Vite numbers the imports of a module, so their order changes the code of the hook.
    imports = ['import { app } from "./app.js";\n', 'import { greeting } from "./greeting.js";\n']
    hook = "app.aroundTask(async (_, run) => (globalThis.seen.push(greeting), await run()));\n"
    project.write("lib/first.js", "".join(imports) + hook)
    project.write("lib/second.js", "")
    project.write(
        "lib/mail.js",
        'import { define } from "./app.js";\nimport "./first.js";\nimport "./second.js";\n'
        "globalThis.seen = [];\n"
        'export const mail = define("mail", () => globalThis.seen.splice(0).join());\n',
    )
    project.serve(SERVERS[server])
    project.expect("hello")
    project.write("lib/second.js", "".join(reversed(imports)) + hook)
    project.expect("hello,hello")
    project.write("lib/first.js", "export {};\n")
    project.expect("hello")


@pytest.mark.parametrize("bundler", ["turbopack", "webpack"])
def test_production_build(
    stack: contextlib.ExitStack, tmp_path: Path, workflow_node: Node, bundler: str
) -> None:
    # A global app receives the definitions of every bundle that contains the module.
    project = Project(stack, tmp_path, workflow_node, "global")
    project.run(f"{NEXT} build --{bundler}")
    project.serve(f"{NEXT} start --hostname 127.0.0.1")
    project.expect("hello first")


@pytest.mark.parametrize("bundler", ["turbopack", "webpack"])
def test_production_build_rejects_a_duplicate(
    stack: contextlib.ExitStack, tmp_path: Path, workflow_node: Node, bundler: str
) -> None:
    project = Project(stack, tmp_path, workflow_node, "module")
    project.write("lib/other.js", OTHER)
    project.write("app/b/route.js", ROUTE.replace("GET() {", 'GET() { await import("../../lib/other.js");'))
    project.run(f"{NEXT} build --{bundler}")
    project.serve(f"{NEXT} start --hostname 127.0.0.1")
    assert project.get("/a") == "queued: hello first"
    project.expect_rejection("/b")
