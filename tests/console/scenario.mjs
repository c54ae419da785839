// Operates the console as a user would. Usage: node scenario.mjs RAFTLINE CHROMIUM BASE_PORT

import assert from "node:assert/strict";
import { openBrowser, startDev } from "./harness.mjs";

const [binary, chromium, port] = process.argv.slice(2);
const [dev, { browser, page, errors }] = await Promise.all([
  startDev(binary, "--nodes", "5", "--slow", "10", "--base-port", port),
  openBrowser(chromium),
]);

const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor({ state: "attached" });
const press = (name) => page.getByRole("button", { name, exact: true }).press("Enter");

/** Sends a command without the page, and returns the reply. */
async function command(node, line) {
  const response = await page.request.post(new URL("command", dev.url).href, { data: { node: Number(node), line } });
  return (await response.text()).trim();
}

async function leader(except = 0) {
  return page.locator(`.node.leader:not([data-node="${except}"])`).getAttribute("data-node");
}

async function control(node, action) {
  await page.getByLabel("Node to control").selectOption(node);
  await press(action);
  await see("#reply", `${action.toLowerCase()} node ${node}: ok`);
}

/** An isolated leader soon steps down, so this holds both requests and forwards them without waiting for the page. */
async function isolateAndSend(node) {
  await page.getByLabel("Node to control").selectOption(node);
  const hold = async (button, path) => {
    let onRequest;
    const held = new Promise((resolve) => (onRequest = resolve));
    await page.route(`**/${path}`, (route) => onRequest(route));
    await press(button);
    return held;
  };
  const [isolate, send] = [await hold("Isolate", "control"), await hold("Send", "command")];
  const [isolated, sent] = [await isolate.fetch(), send.fetch()];
  await isolate.fulfill({ response: isolated });
  await send.fulfill({ response: await sent });
  await page.unrouteAll();
}

async function commandsAndRepliesStayText() {
  await page.goto(dev.url);
  await see("#banner h2", "Healthy");
  await page.getByLabel("Command", { exact: true }).fill('ECHO "<img src=x>"');
  await press("Send");
  await see("#reply", "+<img src=x>");
  assert.equal(await page.locator("#reply img").count(), 0);
}

async function aLateReplyDoesNotReplaceANewerOne() {
  const line = page.getByLabel("Command", { exact: true });
  let onRequest;
  const held = new Promise((resolve) => (onRequest = resolve));
  await page.route("**/command", (route) => onRequest(route), { times: 1 });
  await line.fill("ECHO older");
  await press("Send");
  const older = await held;
  await line.fill("ECHO newer");
  await press("Send");
  await see("#reply", "+newer");
  await older.fulfill({ response: await older.fetch() });
  await (await older.request().response()).finished();
  await page.evaluate(() => fetch("."));
  assert.match(await page.locator("#reply").innerText(), /\+newer/);
}

async function entriesShowTheirCommandsButNoPassword() {
  const node = await leader();
  const line = 'SET "<img src=x>" "\\xff"';
  await command(node, line);
  await see("#entry-commands", line);
  assert.equal(await page.locator("main img").count(), 0);
  const index = await page.locator(".cell[aria-current]").getAttribute("data-index");
  await command(node, "ACL SETUSER ann on >hunter2 ~* +@all");
  await see("#entry-commands", /^ACL SETUSER ann \(rules hidden\)$/);
  await page.locator(`.log[data-node="${node}"] [data-index="${index}"]`).click();
  await see("#entry-commands", line);
  await press("Next entry");
  await see("#entry-commands", "ACL SETUSER");
}

async function keysAreBrowsedWithTheirTtlsAndLeases() {
  const node = await leader();
  const lease = (await command(node, "LEASE GRANT 36000000")).slice(1);
  await command(node, `MSET ${Array.from({ length: 25 }, (_, n) => `page/${10 + n} v`).join(" ")}`);
  await command(node, `SET "\\xff<img src=x>" "<img src=y>" LEASE ${lease}`);
  await command(node, "SET cache v EX 7000");
  await see("#keys tr", /^cache.*\d+ min/);
  const prefix = page.getByLabel("Key prefix");
  await prefix.fill("\\xff");
  await see("#keys tbody tr:only-child", new RegExp(`<img src=x>.*<img src=y>.*${lease} \\d+ h left of 10 h · 1 key`));
  assert.equal(await page.locator("main img").count(), 0);
  await prefix.fill("page/");
  await see("#keys tbody tr:last-child", "page/29");
  await press("Next page");
  await see("#keys tbody tr:first-child", "page/30");
  await press("Previous page");
  await see("#keys tbody tr:first-child", "page/10");
  // While anything can expire, the leader appends entries of its own, which later steps do not expect.
  await command(node, `LEASE REVOKE ${lease}`);
  await command(node, "DEL cache");
}

async function everyMemberShowsItsResources() {
  await see("#resources tbody tr:nth-child(5)", /MiB.* free of /);
  await see("#resources .commands", "SET");
  await see("#resources .commands", "overhead");
}

async function killingTheLeaderShowsTheElection() {
  const old = await leader();
  await Promise.all([see(".packet.vote"), control(old, "Kill")]);
  const cause = `after the connection to leader ${old} was reset`;
  await see("#election", new RegExp(`node ${await leader(old)} elected .* ${cause}; votes from \\d, \\d and \\d`));
  await see("#banner h2", "Degraded");
  await see("#problems", new RegExp(`no connection to node ${old} .*check that it is running`));
  await control(old, "Restart");
  await see("#banner h2", "Healthy");
}

async function theTimelineStepsBack() {
  await page.emulateMedia({ reducedMotion: "reduce" });
  await press("Freeze");
  await page.locator("#events .elected").first().click();
  await see("#mode", "Frozen at");
  await see(".node.stopped");
  await page.keyboard.press("ArrowLeft");
  await see("#events .elected + [aria-current]");
  await page.keyboard.press("Escape");
  await see("#banner h2", "Healthy");
}

async function anIsolatedNodeHasOneStateAndTheTopologyStaysVisible(node) {
  await see(`.node[data-node="${node}"] .role`, /^isolated$/);
  await see(`.log[data-node="${node}"] > small`, /^isolated$/);
  await see(`#members tbody tr:nth-child(${node}) .dot`, /^isolated$/);
  await see("#banner dd", "4 of 5");
  await see("#problems li:nth-child(2)");
  const [topology, controls] = await page.locator("#nodes, #controls").evaluateAll((elements) => {
    elements[0].ownerDocument.documentElement.scrollTo(0, 0);
    return elements.map((element) => element.getBoundingClientRect().toJSON());
  });
  assert.ok(topology.bottom <= controls.top, `the controls at ${controls.top} cover the nodes to ${topology.bottom}`);
}

async function anIsolatedLeadersEntryIsReplaced(retries = 2) {
  const old = await leader();
  const log = `.log[data-node="${old}"]`;
  await page.getByLabel("Command", { exact: true }).fill("INCR secret");
  await isolateAndSend(old);
  const entry = page.locator(`${log} .uncommitted`).first();
  const [index, term] = [await entry.getAttribute("data-index"), await entry.textContent()];
  await entry.dispatchEvent("click");
  await see("#entry-commands", "INCR secret");
  await see("#election", `after the last message from leader ${old}`);
  await anIsolatedNodeHasOneStateAndTheTopologyStaysVisible(old);
  await control(old, "Heal");
  const replacement = await page.locator(`${log} .committed[data-index="${index}"]`).textContent();
  // `dev` does not wait for the nodes to read a fault, so a follower can still receive the entry, which then commits.
  if (replacement === term && retries > 0) {
    await see("#banner h2", "Healthy");
    return anIsolatedLeadersEntryIsReplaced(retries - 1);
  }
  assert.ok(Number(replacement) > Number(term), `term ${replacement} replaces term ${term}`);
  await see("#events .truncated", new RegExp(`replaced uncommitted entr(y|ies) ${index} `));
  await see("#banner h2", "Healthy");
  assert.equal(await page.locator(".packet").count(), 0, "nothing moves with reduced motion");
}

async function aLateResponseLeavesTheMatchIndex() {
  const node = await leader();
  await control(node, "Delay");
  // Delays are random, so the responses to one burst may stay in order.
  const burst = page.locator("#burst");
  const timer = await burst.evaluate((button) => setInterval(() => button.click(), 1000));
  await Promise.all([see(".chip.flying", /#\d+/), see(".chip", /#\d+ late, match stays \d+/)]);
  await page.evaluate((id) => clearInterval(id), timer);
  await control(node, "Heal");
  await see('#actions [aria-disabled="true"]', "Heal");
}

async function aFollowerShowsTheClusterWithoutControls() {
  const [follower, paused] = await page
    .locator(".node.follower")
    .evaluateAll((nodes) => nodes.map((node) => node.dataset.node));
  await control(paused, "Pause");
  await page.setViewportSize({ width: 360, height: 740 });
  await page.goto(dev.urlOf(follower));
  await see(`.node.unreachable[data-node="${paused}"]`);
  await see("#problems", new RegExp(`node ${paused} `));
  await see(`.log[data-node="${follower}"]`, /match \d+ · next \d+/);
  await see("#resources .gauge");
  for (const panel of ["#controls", "#browser", "#entry"]) assert.ok(await page.locator(panel).isHidden(), panel);
  assert.doesNotMatch(await page.content(), /secret/);
  assert.equal(await page.locator("html").evaluate((root) => root.scrollWidth), 360);
}

async function aRemovedNodeDoesNotJudgeTheCluster() {
  const node = Number(await page.locator(".node.follower").first().getAttribute("data-node"));
  // One node is paused, so the leader rejects the change whenever another is late.
  const deadline = Date.now() + 60_000;
  while ((await command(await leader(), `RAFT REMOVE ${node}`)).includes("a majority is")) {
    assert.ok(Date.now() < deadline, "the remaining voters respond");
    await page.waitForTimeout(100);
  }
  await page.goto(dev.urlOf(node));
  await see("#banner h2", "Not a member");
}

async function lostUpdatesAreMarkedStale() {
  assert.equal(await dev.stop(), 0, "dev stops a paused node too");
  await see("#banner h2", "Stale data");
}

async function leaseReadsShowTheirOutcomes() {
  const single = await startDev(binary, "--read-mode", "lease", "--nodes", "1", "--base-port", port);
  try {
    await page.goto(single.url);
    await see("#resources .gauge");
    await page.getByLabel("Command", { exact: true }).fill("GET counter");
    await press("Send");
    await see("#resources .commands", /^local \d+%/);
  } finally {
    await single.stop();
  }
}

async function shardsComeFirstAndAreLinked() {
  const sharded = await startDev(binary, "--shards", "3", "--nodes", "1", "--base-port", port);
  try {
    await page.goto(sharded.url);
    await see("#source", "shard 0-5460");
    assert.equal(await page.locator("main > section").first().getAttribute("id"), "sharding");
    for (const slots of ["5461-10921", "0-5460", "10922-16383"]) {
      await page.getByRole("link", { name: slots }).click();
      await see("#source", `shard ${slots}`);
      await press("Send");
      await see("#reply", /INCR counter\d*\s+\D*1\s*$/);
    }
    const other = await page.getByRole("link", { name: "0-5460" }).getAttribute("href");
    await control("3", "Kill");
    await page.goto(other);
    await see("#banner h2", "Another shard is down");
    await see("#banner p", "Slots 10922-16383 are unavailable");
  } finally {
    await sharded.stop();
  }
}

async function proxiesAreListed() {
  const proxied = await startDev(binary, "--base-port", port, "--proxy", "0");
  try {
    for (const url of [proxied.url, proxied.urlOf(2)]) {
      await page.goto(url);
      await see("#proxying:not([hidden]) td", "nodes 1, 2 and 3");
      assert.match(await page.locator("#proxies td").first().innerText(), /^[0-9a-f]{8}$/);
    }
  } finally {
    await proxied.stop();
  }
}

try {
  for (const step of [
    commandsAndRepliesStayText,
    aLateReplyDoesNotReplaceANewerOne,
    entriesShowTheirCommandsButNoPassword,
    keysAreBrowsedWithTheirTtlsAndLeases,
    everyMemberShowsItsResources,
    killingTheLeaderShowsTheElection,
    theTimelineStepsBack,
    anIsolatedLeadersEntryIsReplaced,
    aLateResponseLeavesTheMatchIndex,
    aFollowerShowsTheClusterWithoutControls,
    aRemovedNodeDoesNotJudgeTheCluster,
    lostUpdatesAreMarkedStale,
    leaseReadsShowTheirOutcomes,
    shardsComeFirstAndAreLinked,
    proxiesAreListed,
  ]) {
    console.log(step.name);
    await step();
    assert.deepEqual(errors, []);
  }
} catch (error) {
  console.error(errors, await page.locator("body").innerText());
  throw error;
} finally {
  await Promise.all([browser.close(), dev.stop()]);
}
