// Starts `raftline dev` and opens its console in headless Chromium.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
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
