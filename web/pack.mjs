// Compresses Vite's output into internal/control/web/dist and records a checksum of the sources, which
// TestBuildIsCurrent in internal/control/web computes in the same way.
import { createHash } from "node:crypto";
import fs from "node:fs";
import path from "node:path";
import { gzipSync } from "node:zlib";

const dist = "../internal/control/web/dist";
const sha256 = (data) => createHash("sha256").update(data).digest("hex");
const files = (dir) =>
  fs
    .readdirSync(dir, { recursive: true })
    .map((name) => path.join(dir, name))
    .filter((file) => fs.statSync(file).isFile() && !path.basename(file).startsWith("."));

fs.rmSync(dist, { recursive: true, force: true });
fs.mkdirSync(dist);
for (const file of files("build")) {
  fs.writeFileSync(`${dist}/${path.basename(file)}.gz`, gzipSync(fs.readFileSync(file), { level: 9 }));
}
const sources = ["index.html", "pack.mjs", "package-lock.json", "vite.config.ts", ...files("src")].sort();
const list = sources.map((file) => `${file} ${sha256(fs.readFileSync(file))}\n`).join("");
fs.writeFileSync(`${dist}/sources.sha256`, sha256(list) + "\n");

// The client decodes by field number. TestFieldsStillExist checks the fields that it was built with.
let fields = "";
for (const file of files("../proto").sort()) {
  let owner;
  for (const line of fs.readFileSync(file, "utf8").split("\n")) {
    owner = /^(?:message|enum) (\w+)/.exec(line)?.[1] ?? owner;
    const field = /^\s+([\w.<>, ]+ = \d+);/.exec(line)?.[1];
    if (field) fields += `${owner} ${field}\n`;
  }
}
fs.writeFileSync(`${dist}/fields.txt`, fields);
