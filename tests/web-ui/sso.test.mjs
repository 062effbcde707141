// Single sign-on through a real nginx: `cargo xtask acceptance page --smoke`.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { open, unfit } from "./browser.mjs";
import { send, start, until } from "./sso.mjs";

const bearer = (token) => ({ Authorization: `Bearer ${token}` });
const CLAIM = { "X-Forwarded-Email": "ada@example.org", "X-Forwarded-Groups": "ops" };

describe("single sign-on", { skip: !process.env.NGINX_BINARY }, () => {
  const cleanups = [];
  let site;
  let browser;
  before(async () => {
    site = await start(cleanups);
    browser = await open();
    cleanups.push(() => browser.close());
  });
  after(async () => {
    for (const cleanup of cleanups.reverse()) await cleanup();
  });

  /** Returns the caller's name and role, or the status of a rejection. */
  async function identity(port, headers) {
    const { status, body } = await send(port, "/v1/me", { headers });
    return status === 200 ? `${body.who} ${body.role}` : status;
  }

  /** Opens the web UI in a session of the proxy. */
  const pageOf = (session, ready) => browser.page(site.url, { extraHTTPHeaders: session, ready });
  const button = (page, name) => page.getByRole("button", { name, exact: true });

  test("the proxy's users get only the roles of sso entries", async () => {
    const { proxy, login } = site;
    const many = Array.from({ length: 200 }, (_, index) => String(index).padStart(36, "0"));
    for (const [headers, expected] of [
      [login("Ada@Example.org", "dev", "ops"), "sso:ada@example.org operator"],
      [login("kim@example.org", ...many, "ops"), "sso:kim@example.org operator"],
      [login("root", "root"), "sso:root reader"],
      [login("Eve@example.org", "ops"), "sso:eve@example.org denied"],
      [login(""), 401],
      [{ ...login("bob@example.org"), ...CLAIM }, "sso:bob@example.org reader"],
      [{ ...login("bob@example.org"), ...bearer(site.tokens.other) }, "sso:bob@example.org reader"],
      [CLAIM, 403],
    ]) {
      assert.equal(await identity(proxy, headers), expected);
    }
  });

  test("only the proxy's token can name a user, and it grants nothing alone", async () => {
    const { direct, tokens } = site;
    const proxy = bearer(tokens.proxy);
    for (const [headers, expected] of [
      [{ ...CLAIM, ...proxy }, "sso:ada@example.org operator"],
      [CLAIM, 401],
      [{ ...CLAIM, ...bearer("taskd_wrong") }, 401],
      [{ ...CLAIM, ...bearer(tokens.other) }, "token:other reader"],
      [{ ...CLAIM, Cookie: `taskd-token=${tokens.proxy}` }, 401],
      [proxy, 401],
      [{ ...CLAIM, ...proxy, "X-Forwarded-Email": ["ada@example.org", "bob@example.org"] }, 401],
      [{ ...CLAIM, ...proxy, "X-Forwarded-Groups": ["ops", "dev"] }, 401],
    ]) {
      assert.equal(await identity(direct, headers), expected);
    }
    assert.equal((await send(direct, "/v1/login", { json: { token: tokens.proxy } })).status, 401);
    const upgrade = { ...CLAIM, ...proxy, Upgrade: "taskd" };
    assert.equal((await send(direct, "/v1/rpc", { headers: upgrade })).status, 401);
  });

  test("a run belongs to its user, whom the audit log names", async () => {
    const { proxy, login, taskd } = site;
    const [sam, sue] = [login("sam@example.org", "support"), login("sue@example.org", "support")];
    const json = { params: { volume: "v1", archive: "/nonexistent" } };
    const { id } = (await send(proxy, "/v1/jobs/restore/runs", { headers: sam, json })).body;
    assert.equal(
      (await send(proxy, `/v1/tasks/${id}`, { headers: sam })).body.spec.owner,
      "sso:sam@example.org",
    );
    assert.equal((await send(proxy, `/v1/tasks/${id}/cancel`, { headers: sue, json: {} })).status, 403);
    const audited = async (who) => (await taskd("audit", "--who", who)).entries.map(({ answer }) => answer);
    await until("the audit log", async () => (await audited("sso:sue@example.org")).length > 0);
    assert.deepEqual(await audited("sso:sam@example.org"), ["done"]);
    assert.deepEqual(await audited("sso:sue@example.org"), ["refused"]);
  });

  test("another site cannot make changes with the proxy's cookie", async () => {
    const session = site.login("ada@example.org", "ops");
    const submit = async (headers) =>
      (await send(site.proxy, "/v1/tasks", { headers: { ...session, ...headers }, json: { argv: ["true"] } }))
        .status;
    assert.equal(await submit({ Origin: "https://other.example" }), 403);
    assert.equal(await submit({ "Sec-Fetch-Site": "same-site" }), 403);
    assert.equal(await submit({ "Content-Type": "text/plain" }), 415);
    assert.equal(await submit({ Origin: new URL(site.url).origin, "Sec-Fetch-Site": "same-origin" }), 201);
  });

  test("a user logs in, starts a job, loses the session, and logs out", async () => {
    const page = await browser.page(site.url, { ready: "a" });
    const signIn = page.getByRole("link", { name: "Sign in" });
    await signIn.click();
    await page.locator("#top .who", { hasText: "ada (operator)" }).waitFor();
    await page.goto(`${site.url}#job?name=release`);
    await page.getByLabel("version").fill("1.4");
    await button(page, "Start run").click();
    await page.locator(".facts", { hasText: "sso:ada@example.org" }).waitFor();
    await page.locator(".graph .step.succeeded", { hasText: "canary" }).click();
    await page.locator("#output", { hasText: "canary 1.4" }).waitFor();

    site.sessions.clear();
    await page.getByRole("link", { name: "Overview" }).click();
    await page.locator("#sentence", { hasText: "LOGGED OUT" }).waitFor();
    await button(page, "Log in").click();
    await signIn.click();

    await page.locator("#top .who").click();
    await page.locator("#login", { hasText: "acme:on-call, ops" }).waitFor();
    assert.equal(await page.getByLabel("Token").count(), 0);
    assert.deepEqual(await unfit(page), []);
    await page.getByRole("link", { name: "Log out" }).click();
    await signIn.waitFor();
    assert.deepEqual([site.sessions.size, page.wrong], [0, []]);
  });

  test("a redirect to the identity provider is a logout, and a new session ends it", async () => {
    const page = await pageOf(site.login("bob@example.org"), "#sentence");
    await page.route("**/v1/**", (route) =>
      route.fulfill({ status: 302, headers: { Location: "/oauth2/sign_in" } }),
    );
    await page.getByRole("link", { name: "Jobs", exact: true }).click();
    await page.locator("#sentence", { hasText: "LOGGED OUT" }).waitFor();
    await page.unrouteAll();
    await page.getByRole("link", { name: "Workers", exact: true }).click();
    await page.locator("#sentence", { hasText: "LOGGED OUT" }).waitFor({ state: "detached" });
  });

  test("a user without access sees why, and can log out", async () => {
    const page = await pageOf(site.login("eve@example.org", "ops"), "#sentence");
    await page.locator("#sentence", { hasText: /ACCESS DENIED.*sso:eve@example.org/ }).waitFor();
    await button(page, "Account").click();
    await page.getByRole("link", { name: "Log out" }).waitFor();
  });

  test("a reload locks out a group, and then the proxy", async () => {
    const session = site.login("ada@example.org", "ops");
    for (const [entry, expected] of [
      ["sso-group:ops", "sso:ada@example.org denied"],
      ["token:nginx", "token:nginx denied"],
    ]) {
      await site.reload((rules) => rules.replace("sso:eve@example.org", entry));
      await until(expected, async () => (await identity(site.proxy, session)) === expected);
    }
  });
});
