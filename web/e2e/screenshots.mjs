// Usage: node screenshots.mjs LINK DIRECTORY
//
// Saves a light and a dark screenshot of every page, and of the first entry of each list, for review.
// LINK is the console link that "pelorus up" prints.
import { launch, openPage, settled } from "./browser.mjs";

const [link, directory] = process.argv.slice(2);
const paths =
  "/ /topology /topology/binlogs /topology/versions /cluster-file /activity /activity/servers /queries /queries/hot /queries/overload /queries/slow /queries/rules /queries/explain /recoveries /workflows /rehearsals /databases /schema /undo /backups /users /audit";
const problems = [];
const browser = await launch();
const page = await openPage(browser, link, problems);

async function save(name) {
  await settled(page);
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    await page.waitForTimeout(700); // transitions and calls without a placeholder
    await page.screenshot({ path: `${directory}/${name}-${colorScheme}.png`, fullPage: true });
  }
}

for (const path of paths.split(" ")) {
  const name = path.slice(1).replace("/", "-") || "overview";
  await page.goto(`${new URL(link).origin}/#${path}`);
  await save(name);
  const rows = page.locator("a[data-row]");
  if (/^\/\w+$/.test(path) && (await rows.count())) {
    await rows.first().click();
    await save(`${name}-entry`);
  }
}
await browser.close();
for (const problem of problems) console.log(problem);
