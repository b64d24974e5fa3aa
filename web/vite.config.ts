import { defineConfig } from "vite";

// "npm run dev" forwards API calls to this control node. The Host header is left unchanged, because
// a control node refuses a request whose Origin differs from it.
const control = { target: `http://${process.env.PELORUS_CONTROL ?? "127.0.0.1:15000"}` };

export default defineConfig({
  resolve: { alias: { "@api": `${import.meta.dirname}/gen/pelorus` } },
  server: { proxy: { "/pelorus.": control, "/audit": control, "/login": control } },
  build: {
    outDir: "build",
    assetsInlineLimit: 0,
    modulePreload: false,
    chunkSizeWarningLimit: 1200,
    license: { fileName: "console/licenses.txt" },
    rolldownOptions: {
      // The libraries' "use client" directives matter only to server-side rendering.
      onLog: (level, log, report) => log.code === "MODULE_LEVEL_DIRECTIVE" || report(level, log),
      // The names are fixed, because the control node's access table lists exact paths.
      output: {
        entryFileNames: "console/app.js",
        assetFileNames: (asset) => (asset.names[0].endsWith(".css") ? "console/app.css" : "console/[name][extname]"),
      },
    },
  },
});
