// Starts clusters, and opens their consoles in headless Chromium.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** Resolves once the cluster has a leader. */
export async function startDev(binary, ...args) {
  const child = spawn(binary, ["dev", ...args], { stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(child, "exit");
  process.once("exit", () => child.kill());
  let output = "";
  await new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`no leader:\n${output}`)), 120_000).unref();
    exited.then(() => reject(new Error(`raftline dev exited:\n${output}`)), reject);
    createInterface(child.stdout).on("line", (line) => {
      output += `${line}\n`;
      if (line.startsWith("ready: ")) resolve();
    });
  });
  return {
    url: /^Console.*: (\S+)/m.exec(output)[1],
    urlOf: (id) => new RegExp(`node ${id} .* page (\\S+)`).exec(output)[1],
    async stop() {
      child.kill();
      return (await exited)[0];
    },
  };
}

/** Runs three nodes from the bundles of `raftline init`, with TLS and passwords. */
export async function startSecured(binary, basePort) {
  const [ids, cwd] = [[1, 2, 3], await mkdtemp(join(tmpdir(), "raftline-console-"))];
  const run = (program, ...args) => promisify(execFile)(program, args, { cwd });
  await run(binary, "init", "--dir", "prod", ...ids.map((id) => `127.0.0.1:${basePort + 10 * (id - 1)}`));
  const nodes = ids.map((id) => {
    const env = { ...process.env, RAFTLINE_NODE__DATA_DIR: join(cwd, `data-${id}`) };
    const child = spawn(binary, ["serve", "--config", `prod/node-${id}/raftline.toml`], { cwd, env, stdio: "ignore" });
    process.once("exit", () => child.kill("SIGKILL"));
    return { child, exited: once(child, "exit") };
  });
  return {
    url: `http://127.0.0.1:${basePort + 2}/`,
    kill: (id) => nodes[id - 1].child.kill("SIGKILL"),
    /** Sends a command as the administrator, and retries it while the cluster starts. */
    async cli(...args) {
      for (const deadline = Date.now() + 120_000; ; await sleep(200)) {
        try {
          return await run("sh", "-c", '. prod/admin.env; exec "$0" cli "$@"', binary, ...args);
        } catch (error) {
          if (Date.now() > deadline) throw error;
        }
      }
    },
    async stop() {
      ids.forEach(this.kill);
      await Promise.all(nodes.map(({ exited }) => exited));
      await rm(cwd, { recursive: true });
    },
  };
}

/** `errors` collects uncaught exceptions and violations of the content security policy. */
export async function openBrowser(executablePath) {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: { width: 1366, height: 768 } });
  page.setDefaultTimeout(60_000);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && errors.push(message.text()));
  return { browser, page, errors };
}
