// Starts Chromium for the scenarios and the screenshots.
import { execFileSync } from "node:child_process";
import { chromium } from "playwright-core";

export function launch() {
  const name = process.env.PELORUS_CHROMIUM ?? "chromium";
  return chromium.launch({
    executablePath: execFileSync("sh", ["-c", 'command -v "$0"', name], { encoding: "utf8" }).trim(),
    chromiumSandbox: process.getuid() !== 0, // Chromium refuses to run its sandbox as root
    args: ["--disable-gpu", "--disable-quic"],
  });
}

/** Opens a link in a new profile. Script errors, policy violations and native dialogs are added to problems. */
export async function openPage(browser, link, problems, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, ...options });
  page.setDefaultTimeout(90_000);
  page.on("pageerror", (error) => problems.push(`script error: ${error.stack}`));
  page.on("dialog", (dialog) => {
    problems.push(`dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  page.on("console", (message) => {
    // The browser logs each call that the control node refuses.
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) {
      problems.push(`console: ${message.text()}`);
    }
  });
  await page.goto(link);
  return page;
}

/** Waits until a page has its heading and no placeholders. */
export async function settled(page) {
  await page.locator("h1").waitFor();
  await page.waitForFunction(() => !document.querySelector("[aria-busy=true]"));
}
