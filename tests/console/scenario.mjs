// Operates the console as a user would. Usage: node scenario.mjs RAFTLINE CHROMIUM BASE_PORT

import assert from "node:assert/strict";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { openBrowser, startDev, startSecured } from "./harness.mjs";

const [binary, chromium, port] = process.argv.slice(2);
const [dev, { browser, page, errors }] = await Promise.all([
  startDev(binary, "--nodes", "5", "--slow", "10", "--base-port", port),
  openBrowser(chromium),
]);

const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor({ state: "attached" });
const press = (name) => page.getByRole("button", { name, exact: true }).press("Enter");
/** A page reloads when another cluster takes its port, which would abort a navigation. */
const leavePage = () => page.goto("about:blank");

/** Sends a command without the page, and returns the reply. */
async function command(node, line) {
  return (await text(connect(Number(port) + 10 * (node - 1), "127.0.0.1").end(`${line}\n`))).trim();
}

/** Sends a command from the box, and waits for this text to follow it. */
async function send(line, expected) {
  await page.getByLabel("Command", { exact: true }).fill(line);
  await press("Send");
  await see("#reply", expected.startsWith("(") ? expected : `> ${line} ${expected}`);
}

/** Fails the current step if the banner ever names a leader while it says that there is none. */
function watchBanner() {
  const { document, MutationObserver } = globalThis;
  new MutationObserver(() => {
    const [title, leader] = ["h2", "dd"].map((tag) => document.querySelector(`#banner ${tag}`)?.textContent);
    if (/^No (leader|quorum)/.test(title) && leader !== "none") throw new Error(`${title} beside leader ${leader}`);
  }).observe(document, { subtree: true, childList: true });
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
  const hold = async (button, field) => {
    let onRequest;
    const held = new Promise((resolve) => (onRequest = resolve));
    const isWanted = (route) => field in route.request().postDataJSON();
    await page.route(/\/(control|client)$/, (route) => (isWanted(route) ? onRequest(route) : route.fallback()));
    await press(button);
    return held;
  };
  const routes = [await hold("Isolate", "action"), await hold("Send", "send")];
  const responses = [await routes[0].fetch(), await routes[1].fetch()];
  await Promise.all(routes.map((route, index) => route.fulfill({ response: responses[index] })));
  await page.unrouteAll();
}

async function commandsAndRepliesStayText() {
  await page.goto(dev.url);
  await see("#banner h2", "Healthy");
  await send('ECHO "<img src=x>"', "+<img src=x>");
  assert.equal(await page.locator("#reply img").count(), 0);
}

async function theBoxKeepsItsConnectionAndDoesNotOutliveATransaction() {
  const node = await leader();
  await page.getByLabel("Node to control").selectOption(node);
  await send("MULTI", "+OK");
  await send("SET tx 1", "+QUEUED");
  await send("DISCARD", "+OK");
  await send("SELECT 2", "+OK");
  await send("SET x 1", "+OK");
  await send("MULTI", "+OK");
  await command(node, "CLIENT KILL TYPE normal");
  await see("#reply", `(lost the connection to node ${node}`);
  await send("SET tx 2", "(not sent: SELECT and MULTI ended");
  await send("EXISTS tx x", ":0");
}

async function repliesKeepTheirOrderBehindABlockedCommand() {
  await send("BLPOP jobs 0", "…");
  await send("ECHO newer", "…");
  await command(await leader(), "RPUSH jobs older");
  await see("#reply", /\+older\s\+newer$/);
}

async function slowMotionShowsEachStepOfAWrite() {
  await press("Slow motion");
  await see('#slow[aria-pressed="true"]');
  const stages = [
    see(".packet.client", "INCR watched"),
    see(".packet.append", /^entry \d+$/),
    see("#steps [aria-current]", "Stored on 1 of 5 nodes"),
    see(".packet.append.response", "stored"),
    see("#steps [aria-current]", "Awaits confirmation"),
    see(".packet.client.response", /^:\d+/),
  ];
  // Each stage lasts under a second, so a slow machine may need several writes to see them all.
  let isWatching = true;
  const writes = async () => {
    for (let count = 1; isWatching; count++) await send("INCR watched", `:${count}`);
  };
  await Promise.all([Promise.all(stages).finally(() => (isWatching = false)), writes()]);
  await see("#steps .good", "Applied on 5 of 5");
  await press("Slow motion");
  await see('#slow[aria-pressed="false"]');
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
  await page.getByLabel("Key prefix").press("Escape");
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
  await see("#entry-note", `replaced the entry of term ${term}`);
  await page.locator("#entry-commands", { hasNotText: "INCR secret" }).waitFor();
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

async function aNodeWithoutAQuorumSaysWhatItDoesNotKnow() {
  await leavePage();
  const small = await startDev(binary, "--base-port", port);
  try {
    await page.setViewportSize({ width: 1280, height: 720 });
    await page.goto(small.url);
    await see("#steps", "Stored on 3 of 3");
    await page.getByLabel("Node to control").selectOption("1");
    await page.getByRole("button", { name: "Kill" }).dblclick();
    await see("#reply", "kill node 1: ok");
    await control("2", "Kill");
    await see('.node[data-node="3"] .role', /^no quorum$/);
    await control("3", "Restart");
    await see("#problems", "node 3 waits for a leader before it applies its log");
    await see("#keys-note", "waits for a leader");
    await see("#members tbody tr:nth-child(3)", "unknown");
    await see('.log[data-node="3"] .stored');
    assert.equal(await page.locator('.log[data-node="3"] .uncommitted').count(), 0);
    await see("#events", "node 3");
  } finally {
    await small.stop();
  }
}

async function anotherClusterReplacesTheEventsAndShowsItsLeaseReads() {
  const single = await startDev(binary, "--read-mode", "lease", "--nodes", "1", "--base-port", port);
  try {
    await page.locator("#events", { hasText: "node 1 elected", hasNotText: "node 3" }).waitFor();
    await send("GET counter", "_");
    await see("#resources .commands", /^local \d+%/);
  } finally {
    await single.stop();
  }
}

async function shardsComeFirstAndAreLinked() {
  await leavePage();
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
  await leavePage();
  const proxied = await startDev(binary, "--base-port", port, "--proxy", "0");
  try {
    for (const url of [proxied.url, proxied.urlOf(2)]) {
      await leavePage();
      await page.goto(url);
      await see("#proxying:not([hidden]) td", "nodes 1, 2 and 3");
      assert.match(await page.locator("#proxies td").first().innerText(), /^[0-9a-f]{8}$/);
    }
  } finally {
    await proxied.stop();
  }
}

async function aSecuredClusterShowsItsHealthAndFitsALaptop() {
  await leavePage();
  const secured = await startSecured(binary, Number(port));
  try {
    await secured.cli("SET", "secret", "1");
    await page.goto(secured.url);
    await see("#banner dd", "3 of 3");
    await see("#resources tbody tr:nth-child(3)", /\d+ days left/);
    await see("#resources .commands", "/s");
    assert.doesNotMatch(await page.content(), /secret/);
    for (const control of ["#controls", "#slow"]) assert.ok(await page.locator(control).isHidden(), control);
    const excess = await page.locator("#usage .scroll").evaluate((box) => box.scrollWidth - box.clientWidth);
    assert.equal(excess, 0, "the table of resources fits");
    for (const id of [2, 3]) secured.kill(id);
    await see("#banner h2", "No quorum");
    await see('.node[data-node="1"] .role', /^no quorum$/);
  } finally {
    await secured.stop();
  }
}

try {
  await page.addInitScript(watchBanner);
  for (const step of [
    commandsAndRepliesStayText,
    theBoxKeepsItsConnectionAndDoesNotOutliveATransaction,
    repliesKeepTheirOrderBehindABlockedCommand,
    slowMotionShowsEachStepOfAWrite,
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
    aNodeWithoutAQuorumSaysWhatItDoesNotKnow,
    anotherClusterReplacesTheEventsAndShowsItsLeaseReads,
    shardsComeFirstAndAreLinked,
    proxiesAreListed,
    aSecuredClusterShowsItsHealthAndFitsALaptop,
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
