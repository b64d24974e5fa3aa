// Usage: node scenarios.mjs SCENARIO LINK
//
// test/e2e/console runs these scenarios. A scenario asks the Go test to act on the cluster by printing
// "@REQUEST", and reads the answer from its standard input.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { launch, openPage, settled } from "./browser.mjs";

const [scenario, link] = process.argv.slice(2);
const origin = new URL(link).origin;
const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function ask(request) {
  console.log(`@${request}`);
  return (await answers.next()).value;
}

const problems = [];
const browser = await launch();
const page = await openPage(browser, link, problems);
const dialog = page.getByRole("dialog");
const heading = (name) => page.getByRole("heading", { name }).waitFor();
const button = (name, within = page) => within.getByRole("button", { name, exact: true });
const section = (name) => page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name }).click();
const card = (title) => page.locator("section.card", { has: page.getByRole("heading", { name: title, exact: true }) });

/** Saves the page for review if PELORUS_SCREENSHOTS names a directory. */
async function screenshot(name) {
  const directory = process.env.PELORUS_SCREENSHOTS;
  for (const colorScheme of directory ? ["dark", "light"] : []) {
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-mantine-color-scheme=${colorScheme}]`).waitFor();
    await page.screenshot({ path: `${directory}/${scenario}-${name}-${colorScheme}.png`, animations: "disabled" });
  }
}

async function visit(path) {
  await page.goto("about:blank");
  await page.goto(`${origin}/#${path}`);
  await settled(page);
}

/** Opens an action's dialog and waits for its plan. Playwright waits until the button is enabled. */
async function plan(label, text) {
  await button(label).click();
  await dialog.locator(".plan").getByText(text).first().waitFor();
}

/** Confirms the open dialog. With a name, it checks that nothing else unlocks the button. */
async function confirm(verb, name) {
  if (name) {
    for (const wrong of ["", name.slice(0, -1)]) {
      await dialog.getByLabel("to confirm").fill(wrong);
      assert(await button(verb, dialog).isDisabled(), `${verb} is enabled with the name "${wrong}"`);
    }
    await dialog.getByLabel("to confirm").fill(name);
  }
  await screenshot(verb);
  await button(verb, dialog).click();
  await button(verb, dialog).waitFor({ state: "detached" });
  if (await button("Done", dialog).isVisible()) await button("Done", dialog).click();
  await dialog.waitFor({ state: "detached" });
}

async function createReshard(name) {
  await section("Workflows");
  await button("New reshard").click();
  await dialog.getByLabel("Workflow name").fill(name);
  await dialog.getByLabel("-80", { exact: true }).check();
  await button("Dry run", dialog).click();
  await dialog.getByText("This would fail").waitFor(); // one half does not cover the source
  await dialog.getByLabel("80-", { exact: true }).check();
  assert(await button("Start copying", dialog).isDisabled(), "a changed form needs a new dry run");
  await button("Dry run", dialog).click();
  await dialog.getByText("create tables").waitFor();
  assert.equal(await ask(`state shop.${name}`), "absent", "the dry run created the workflow");
  await confirm("Start copying");
  await heading(`shop.${name}`);
  await page.getByRole("listitem").filter({ hasText: "customer" }).getByText("copied", { exact: true }).waitFor();
  await page.getByText("replicating", { exact: true }).waitFor();
}

const operationDone = (name) =>
  card("History")
    .getByRole("row", { name: new RegExp(`^${name} done`) })
    .first()
    .waitFor();

const scenarios = {
  async signIn() {
    await heading("Overview");
    assert.equal(page.url(), `${origin}/#/`, "the token is still in the address");
    assert.deepEqual(await page.context().cookies(), []);

    await page.keyboard.press("g");
    await page.keyboard.press("t");
    await page.getByRole("link", { name: "shop/-", exact: true }).waitFor();
    await page.keyboard.press("j");
    await page.keyboard.press("Enter");
    await heading("shop/-");
    await page.locator(".tree li li", { hasText: "lag" }).first().waitFor();
    await page.locator(".stat", { hasText: /^Size[\d.]+ [KM]iB$/ }).waitFor();
    await page.locator(".chart:not([data-blank])", { hasText: "zone1-102" }).waitFor();
    await page.keyboard.press("Control+k");
    await page.getByPlaceholder("Page, keyspace").fill("audit");
    await page.keyboard.press("Enter");
    await heading("Audit log");
    await button("Dark mode").click();
    await page.reload();
    await button("Light mode").waitFor();
    await page.evaluate(() => localStorage.clear()); // screenshots need the scheme to follow the system again
    await page.reload();

    await button("Sign out").click();
    for (const [token, refusal] of [
      ["wrong", "unknown, revoked or expired"],
      [await ask("token admin"), "requires TLS"],
    ]) {
      await page.getByLabel("API token").fill(token);
      await button("Sign in").click();
      await page.getByRole("alert").getByText(refusal).waitFor();
    }
    await screenshot("refused");
    await page.getByLabel("API token").fill(await ask("token viewer"));
    await button("Sign in").click();
    await page.getByText("Only an admin can see the audit log").waitFor(); // the address was kept
  },

  async singleSignOn() {
    await ask("confirm interns");
    await button("Use single sign-on").click();
    await page.getByRole("alert").getByText("is mapped to a role").waitFor();
    await ask("confirm");
    await button("Use single sign-on").click();
    await page.getByRole("status").getByText("WDJB-MJHT").waitFor();
    await screenshot("code");
    await ask("confirm dba");
    await page.getByText("oidc/ann").waitFor();
    // Each refresh token works once, so the later renewals need the tokens of the earlier ones.
    const issued = Number(await ask("issued"));
    for (let polls = 0; Number(await ask("issued")) < issued + 2; polls++) {
      assert(polls < 180, "the token is not renewed");
      await page.waitForTimeout(500);
    }
    await button("Sign out").click();
    await heading("Sign in to Pelorus");
    assert.equal(await page.evaluate(() => sessionStorage.length), 0, "a token has remained");
  },

  async blocker() {
    await page.setViewportSize({ width: 1280, height: 800 });
    const notice = page.getByRole("link", { name: "2 sessions are waiting for locks" });
    await notice.waitFor();
    await screenshot("overview");
    await notice.click(); // the only click from the overview
    const rows = card("Lock waits").getByRole("row");
    await rows
      .nth(1)
      .filter({ hasText: /idle.*blocks 2.*'forgotten'.*shop\/80-/ })
      .waitFor();
    await rows
      .nth(3)
      .filter({ hasText: /'last'.*row lock in shop.customer \(shop\/-80/ })
      .waitFor();
    await screenshot("locks");
    await button("End", rows.nth(1)).click();
    await dialog.getByText("It blocks 2 sessions").waitFor();
    await confirm("End session");
    await page.getByText("No server reports a lock wait").waitFor();

    await page.getByRole("link", { name: "Servers" }).click();
    await page.getByRole("row", { name: /shop\/80- [\d.]+% \d+ MiB/ }).waitFor();
    await screenshot("servers");

    await visit("/queries/explain");
    await page.getByLabel("Statement").fill("SELECT id FROM customer ORDER BY name LIMIT 3");
    await button("Explain").click();
    await button("Ask the servers").click();
    await page.getByRole("row", { name: /^80- .*filesort/ }).scrollIntoViewIfNeeded();
    await screenshot("plans");

    await section("Audit log");
    await page.getByRole("row", { name: /control.* EndSession client/ }).waitFor();
    await page.getByRole("row", { name: /root@% on .* CREATE USER .*reporter/ }).waitFor();
    await screenshot("audit");
  },

  // The application reads customer 7, whose name is wrong on the new shards.
  async rehearsal() {
    await section("Rehearsals");
    await button("Start a rehearsal").click();
    await dialog.getByLabel("Workflow").fill("shop.split");
    await button("Dry run", dialog).click();
    await dialog.getByText("the new shards").waitFor();
    await confirm("Start");
    await page.getByRole("link", { name: "shop.split" }).click();
    const digest = page.getByRole("row", { name: /SELECT name FROM customer .* different/ });
    await digest.getByText("Example").click();
    await digest.getByText('("wrong")').waitFor();
    await plan("Stop", "stop mirroring");
    await confirm("Stop rehearsal");
    await page.getByText(/Not clean: \d+ statements were different/).waitFor();
    await screenshot("report");
  },

  async binlog() {
    await section("Topology");
    await page.getByRole("link", { name: "Binlogs" }).click();
    await page.getByText("running", { exact: true }).waitFor();
    await page.getByRole("row", { name: /^root .* 4242 binlog\.000001:\d+ 0 / }).waitFor();
    await screenshot("consumers");
  },

  async undo() {
    await page.setViewportSize({ width: 1280, height: 800 });
    await section("Undo");
    await page.getByLabel("At least this many rows").fill("150");
    const deletion = page.getByRole("row", { name: /root DELETE FROM customer customer: \d+ deleted/ });
    const dropped = card("Dropped and truncated").getByRole("row", { name: /DROP TABLE coupon/ });
    await page.getByRole("row", { name: /coupon: dropped/ }).waitFor();
    await dropped.waitFor();
    await deletion.waitFor();
    await screenshot("list");
    await button("Undo", deletion).click();
    await dialog.getByRole("row", { name: /changed since 7 someone else customer 7/ }).waitFor();
    await button("Undo transaction", dialog).click();
    await dialog.getByText("Nothing was changed: 1 row changed again").waitFor();
    await dialog.getByLabel("If a row has changed since").selectOption({ index: 1 });
    await confirm("Undo transaction");

    await button("Restore", dropped).click();
    await button("Dry run", dialog).click();
    await confirm("Restore");
    await page.getByText("The trash is empty").waitFor();
  },

  // The gateway has run "SELECT name ... id = 3" 40 times before a restart, and 5 times since.
  async history() {
    const calls = (n) => page.getByRole("row", { name: new RegExp(`SELECT name FROM customer WHERE.* ${n} 0 `) });
    await card("Slowest queries").getByText("last 15 min").waitFor();
    await card("Slowest queries").getByText(/SLEEP/).click(); // it ran only before the restart
    await page.getByText("No running gateway has seen this statement").waitFor();
    await screenshot("stored-digest");

    await section("Queries");
    await calls(45).waitFor();
    await page.getByLabel("Period").selectOption("Since the gateways started");
    await calls(5).waitFor();
    await page.getByLabel("Period").selectOption("Last 7 days");
    await calls(45).waitFor();
    await screenshot("week");
    await calls(45).getByRole("link").click();
    await page.locator(".stat", { hasText: /^Calls45$/ }).waitFor();
    await card("Calls").getByText("per 2 h").waitFor();
    await screenshot("week-digest");

    await section("Queries");
    await page.getByLabel("Period").selectOption("custom");
    await calls(45).waitFor();
    await screenshot("custom");
    const daysAgo = (n) => new Date(Date.now() - n * 86400_000).toISOString().slice(0, 16);
    await page.getByLabel("From", { exact: true }).fill(daysAgo(3));
    await page.getByLabel("To", { exact: true }).fill(daysAgo(2));
    await page.getByText("No queries in this period").waitFor();
  },

  async overload() {
    const problem = (text) => page.locator(".problem", { hasText: text });
    const shows = async (name) => {
      await problem(/overloaded.* of user reports in database shop/)
        .getByRole("link", { name: "SHA2" })
        .waitFor();
      await problem("overloaded").getByText("pelorus queries rule set").waitFor();
      await problem(/hot row.* of user web/)
        .getByRole("link", { name: "UPDATE" })
        .waitFor();
      await settled(page);
      assert.doesNotMatch(await page.locator("body").innerText(), /secret/);
      await screenshot(name);
    };
    await visit("/queries/overload");
    await page.getByText("Nothing is shed or blocked").waitFor();
    await ask("flood");
    await card("Statements on busy servers").getByRole("row", { name: "reports" }).waitFor();
    await card("Waiting for hot rows").getByRole("row", { name: "shop.customer" }).waitFor();
    await shows("page");
    await section("Overview");
    await heading(/need attention/);
    await shows("overview");
  },

  async hotSpots() {
    const shard = await ask("hot-shard");
    await section("Queries");
    await page.getByRole("link", { name: "Hot spots" }).click();
    const hottest = card("Hottest sharding keys").getByRole("row").nth(1);
    await hottest.filter({ hasText: new RegExp(`^shop.customerid = 3shop/${shard}5[\\d.]+%$`) }).waitFor();
    await card("Hottest databases").getByRole("link", { name: "shop" }).waitFor();
    await screenshot("admin");
    await visit(`/queries/hot?token=${await ask("token viewer")}`);
    await hottest.filter({ hasText: "id = hidden" }).waitFor();
    await hottest.getByRole("link").click();
    await heading(shard);
  },

  async runningReshard() {
    await page.locator(".stat", { hasText: /Healthy shards\d of 2.*2 more not serving/ }).waitFor();
    await section("Topology");
    const row = card("Running workflows").getByRole("row", { name: /shop.split.*shop\/-80.*shop\/40-80.*replicating/ });
    await row.waitFor();
    const order = await page.locator(".shard-row a[data-row]").allInnerTexts();
    assert.deepEqual(order, ["shop/-80", "shop/80-", "shop/-40", "shop/40-80"]);
    await screenshot("topology");
    await row.getByRole("link", { name: "shop.split" }).click();
    await heading("shop.split");
  },

  async backups() {
    const finished = () => page.locator(".title").getByText("done").waitFor();
    await section("Backups");
    await page.getByText("No backups yet").waitFor();
    await plan("Back up now", "zone1-101");
    await confirm("Start backup");
    await finished();
    await visit("/backups");
    await page.getByText("not verified").waitFor();
    await plan("Verify", "zone1-101");
    await confirm("Verify");
    await finished();
    await visit("/backups");
    await page.getByText("passed", { exact: true }).waitFor();
    await screenshot("verified");
    await button("Restore").click();
    await dialog.getByLabel("Time (UTC)").fill("2020-01-01 00:00:00");
    await dialog.getByLabel("Name of the copy").fill("shop_old");
    await button("Dry run", dialog).click();
    await dialog.locator(".plan").getByText("2020-01-01T00:00:00.000Z is out of range").waitFor();
    assert(await button("Start restore", dialog).isDisabled());
    await screenshot("restore");
    await button("Close", dialog).last().click(); // the dialog's header has one too
  },

  async migration() {
    const state = (name) => page.locator(".card").getByText(name, { exact: true }).first().waitFor();
    await section("Schema");
    await button("Alter online").click();
    await dialog.getByLabel("Statement").fill("ALTER TABLE customer MODIFY name TEXT");
    await dialog.getByLabel("Postpone").check();
    await button("Dry run", dialog).click();
    await confirm("Start migration");
    await page.getByRole("heading", { name: "Migration ready" }).waitFor();
    const id = decodeURIComponent(page.url().split("/").at(-1));
    await plan("Pause", "stops the streams");
    await confirm("Pause");
    await plan("Resume", "starts the streams");
    await confirm("Resume");
    await plan("Cut over", "swaps the tables");
    await confirm("Cut over");
    await state("switched");
    await page.locator(".title").getByText("switched").waitFor();
    await screenshot("switched");
    await plan("Revert", "swaps the tables");
    await confirm("Revert", id);
    await state("reverted");
    await visit("/schema/shop/migrations");
    await state("reverted");
    await screenshot("list");
  },

  async failover() {
    // Observe mode holds the recovery back until the outage has been seen.
    await heading("Everything is healthy");
    await ask("pelorus orchestrator mode observe");
    const old = await ask("kill-primary");
    await page.getByRole("region", { name: "Problems" }).getByRole("link", { name: "shop/-" }).first().click();
    await page.locator(".node[data-primary]:not([data-tone=ok])", { hasText: old }).waitFor();
    await screenshot("down");
    await ask("pelorus orchestrator mode act");
    await page.locator(".node[data-primary][data-tone=ok]", { hasNotText: old }).waitFor();

    await section("Overview");
    await page.getByRole("link", { name: "Last failover" }).click(); // the only click from the overview
    await page
      .getByRole("region", { name: "Cause" })
      .getByRole("heading", { name: /^Primary / })
      .waitFor();
    await card("Evidence").getByRole("cell", { name: old }).first().waitFor();
    await page.locator(".title").getByText("done").waitFor();
    assert((await page.locator(".steps li[data-tone=ok]").count()) > 2);

    await screenshot("recovery");

    await ask("restart");
    await section("Overview");
    await heading("Everything is healthy");
    await visit("/topology/shop/-");
    await button("Planned reparent").click();
    await dialog.getByLabel("New primary").selectOption(old);
    await dialog.locator(".plan").getByText(old).first().waitFor();
    await confirm("Reparent");
    await page.locator(".node[data-primary][data-tone=ok]", { hasText: old }).waitFor();
  },

  async cancelReshard() {
    await createReshard("first");
    await plan("Cancel", "drop");
    assert.notEqual(await ask("target-rows"), "absent");
    await confirm("Cancel workflow", "shop.first");
    await page.locator(".title").getByText("canceled").waitFor();
    assert.equal(await ask("target-rows"), "absent");

    await createReshard("second");
    await plan("Cancel", "drop");
    await dialog.getByLabel("Keep data").check();
    await confirm("Cancel workflow", "shop.second");
    await page.locator(".title").getByText("canceled").waitFor();
    assert.equal(await ask("target-rows"), "200");
  },

  async completeReshard() {
    await createReshard("third");
    for (const [label, operation] of [
      ["Pause", "Pause streams"],
      ["Resume", "Resume streams"],
      ["Verify", "Verify"],
      ["Switch traffic", "Switch traffic"],
      ["Reverse traffic", "Reverse traffic"],
      ["Switch traffic", "Switch traffic"],
    ]) {
      await plan(label, /./);
      await confirm(label);
      await operationDone(operation);
    }
    await page.locator(".title").getByText("traffic switched").waitFor();
    await plan("Complete", "drop");
    await confirm("Complete workflow", "shop.third");
    await page.locator(".title").getByText("done").waitFor();
    assert.equal(await ask("target-rows"), "200");
  },

  async blockQuery() {
    assert.equal(await ask("slow-query"), "ok");
    const slowest = card("Slowest queries").getByRole("row").nth(1);
    await slowest.filter({ hasText: /sleep/i }).click(); // the only click from the overview
    await page.getByRole("list", { name: "Plan" }).getByText("Route").first().waitFor();
    await card("Recent slow executions").waitFor();
    await plan("Block", /sleep/i);
    assert.equal(await ask("slow-query"), "ok", "the preview blocked the query");
    await dialog.getByLabel("Rule name").fill("no-sleep");
    await confirm("Block", "no-sleep");
    assert.match(await ask("slow-query"), /no-sleep/);

    await page.getByRole("link", { name: "no-sleep" }).click();
    await plan("Delete", /sleep/i);
    await confirm("Delete rule", "no-sleep");
    assert.equal(await ask("slow-query"), "ok");
  },

  async viewer() {
    let actions = 0;
    const digest = await ask("digest");
    for (const path of [
      "/topology/shop/-",
      "/workflows",
      "/workflows/shop.watched",
      "/queries/rules",
      `/queries/${digest}`,
      "/schema/shop",
      "/databases/shop",
      "/users",
    ]) {
      await visit(path);
      await page.locator("[data-action]").first().waitFor();
      for (const action of await page.locator("[data-action]").all()) {
        assert(await action.isDisabled(), `${await action.textContent()} is enabled on ${path}`);
        await action.dispatchEvent("click");
        actions++;
      }
      assert.equal(await dialog.count(), 0);
    }
    assert(actions >= 15, `only ${actions} actions were found`);
    await page.getByText("Only an admin can see the users").waitFor();

    // The buttons are a courtesy. The control node must refuse the calls themselves.
    const changes = (await ask("changing-calls")).split(" ");
    const statuses = await page.evaluate(async (paths) => {
      const headers = {
        Authorization: `Bearer ${sessionStorage["pelorus.token"]}`,
        "Content-Type": "application/json",
      };
      const result = {};
      for (const path of paths) result[path] = (await fetch(path, { method: "POST", headers, body: "{}" })).status;
      return result;
    }, changes);
    assert.equal(statuses["/pelorus.control.v1.UserService/SetUser"], 403); // the token itself is accepted
    assert.deepEqual(
      changes.filter((path) => ![401, 403].includes(statuses[path])),
      [],
    );
  },

  async markup() {
    const markup = await ask("markup");
    await visit("/schema/shop");
    await button("Change schema").click();
    await dialog
      .getByLabel("Statements")
      .fill(`CREATE TABLE \`${markup}\` (\`${markup}\` INT PRIMARY KEY) COMMENT '${markup}'`);
    await button("Dry run", dialog).click();
    await confirm("Apply to all shards", "shop");
    await page.getByRole("link", { name: markup }).click();
    await heading(markup);

    await section("Users");
    await button("New user").click();
    await dialog.getByLabel("Name").fill(markup);
    await dialog.getByLabel("Password", { exact: true }).fill("secret");
    await button("Preview", dialog).click();
    await confirm("Create user");

    const digest = await ask("markup-query");
    const name = encodeURIComponent(markup);
    for (const path of [
      "/users",
      "/audit",
      "/schema/shop",
      `/schema/shop/tables/${name}`,
      `/queries?filter=${name}`,
      `/queries/${digest}`,
      `/workflows/${name}`,
      `/topology/${name}/-`,
    ]) {
      await visit(path);
      await page.locator("main").getByText(markup).first().waitFor();
      assert.equal(await page.locator("main img").count(), 0, `${path} interprets markup`);
    }
    // Even a bug in the console could not insert markup.
    await assert.rejects(
      page.evaluate((text) => (document.body.innerHTML = text), markup),
      /TrustedHTML/,
    );
    problems.splice(0, Infinity, ...problems.filter((text) => !text.includes("TrustedHTML")));

    await section("Users");
    await button("Delete", page.getByRole("row", { name: markup })).click();
    await confirm("Delete account", markup);
    await page.getByRole("row", { name: markup }).waitFor({ state: "detached" });
    await ask("drop-markup-table");
  },

  async disconnect() {
    await visit("/topology/shop/-");
    await ask("kill-control");
    await page.getByText("Disconnected from the control node").waitFor();
    assert(await button("Planned reparent").isDisabled());
    assert(await page.locator(".node").first().isVisible(), "the last known state is gone");
    await screenshot("banner");
    await ask("restart");
    await page.getByText("Disconnected from the control node").waitFor({ state: "detached" });
    assert(await button("Planned reparent").isEnabled());
  },

  /** Runs against a fake API. */
  async rareStates() {
    await page.getByText("The checks did not finish").waitFor();
    await page.getByText("the primary is dead").waitFor();
    await card("Slowest queries").getByText("Could not load this").waitFor();
    await screenshot("errors");

    await visit("/topology?unhealthy=1");
    const border = (alias) =>
      page.locator(".node", { hasText: alias }).evaluate((node) => getComputedStyle(node).borderStyle);
    assert.deepEqual([await border("fake-1-a"), await border("fake-2-a")], ["solid", "dashed"]);
    assert.doesNotMatch(await page.locator(".node", { hasText: "fake-2-b" }).innerText(), /lag|not replicating/);
    await page.locator(".node", { hasText: "fake-3-c" }).getByText("not replicating").waitFor();
    await screenshot("unhealthy");

    await visit("/backups");
    for (const text of ["1 gap", "damaged", "passed", "not verified"]) await page.getByText(text).waitFor();
    await page.locator(".stat", { hasText: "Archive lag" }).getByText("unknown").waitFor();
    await screenshot("backups");

    await page.route("**/ListBackups", (route) => route.fulfill({ contentType: "application/proto", body: "" }));
    await visit("/backups");
    await page.getByText("Backups are not configured").waitFor();
    await screenshot("no-backups");
  },

  /** Begins while a reshard of the cluster file is on its way to an approval. */
  async clusterFile() {
    const notice = page.getByRole("link", { name: "A cutover needs approval" });
    await notice.waitFor({ timeout: 400_000 });
    await screenshot("overview");
    await notice.click();
    await card("File").getByText("cutover: approval").waitFor();
    await card("Hosts and other providers")
      .getByRole("row", { name: /^local active/ })
      .waitFor();
    await card("Recent events").getByRole("row", { name: /shop/ }).first().waitFor();
    await screenshot("waiting");
    await plan("Approve", "switches all traffic");
    await confirm("Approve cutover");
    await page.locator(".title").getByText("applied").waitFor({ timeout: 180_000 });
    await screenshot("applied");
  },

  /** Runs against a fake API. */
  async failedRollout() {
    await page.getByRole("link", { name: "A change of the cluster file has failed" }).click();
    assert.match(await card("Progress").getByRole("row").nth(1).innerText(), /failed/, "the failure is not first");
    await card("Drift").getByText("added by hand").waitFor();
    await page.getByRole("row", { name: /^db1 active.*zone1-101: the disk is full/ }).waitFor();
    await page.getByRole("row", { name: /^db2 drained, last report/ }).waitFor();
    assert.equal(await button("Approve").getAttribute("aria-disabled"), "true");
    await screenshot("page");
  },

  /** Runs against a fake API. It prints its timings and asserts only on the size of the document. */
  async thousandShards() {
    await page.getByText("FAKE").waitFor();
    await settled(page);
    // The CPU time of the page's main thread depends little on the machine's other work.
    const devtools = await page.context().newCDPSession(page);
    await devtools.send("Performance.enable", { timeDomain: "threadTicks" });
    const cpu = async () =>
      1000 * (await devtools.send("Performance.getMetrics")).metrics.find((m) => m.name === "TaskDuration").value;
    const time = async (what, act) => {
      const [used, began] = [await cpu(), performance.now()];
      await act();
      const elapsed = performance.now() - began;
      console.log(`${what}: ${Math.round((await cpu()) - used)} ms of CPU, ${Math.round(elapsed)} ms elapsed`);
    };
    await time("open the topology", async () => {
      await page.keyboard.type("gt");
      await page.waitForFunction(() => document.querySelectorAll(".cells a").length === 1000);
    });
    await screenshot("health");
    await time("10 s of live updates", () => page.waitForTimeout(10_000));
    await time("scroll to the last shard", () =>
      page.waitForFunction(() => (scrollTo(0, 1e9), !!document.querySelector("[data-index='999']"))),
    );
    assert((await page.locator(".shard-row").count()) < 40, "the list is not virtualized");
    await page.keyboard.press("/");
    await time("filter", async () => {
      await page.keyboard.insertText("fake-777-a");
      await page.waitForFunction(() => document.querySelectorAll(".shard-row").length === 1);
    });
    await time("color by load", async () => {
      await page.evaluate(() => document.querySelector("[value=load]").click());
      await page.waitForFunction(() => !!document.querySelector(".cells a[data-heat]"));
    });
    await screenshot("load");
  },
};

try {
  await scenarios[scenario]();
  assert.deepEqual(problems, []);
} catch (error) {
  console.log(error, problems, `\nat ${page.url()}:\n${await page.locator("body").innerText()}`);
  process.exitCode = 1;
}
await browser.close();
process.stdin.destroy();
