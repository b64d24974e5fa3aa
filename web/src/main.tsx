import "@mantine/core/styles.css";
import "@mantine/spotlight/styles.css";
import "uplot/dist/uPlot.min.css";
import "./style.css";

import { MantineProvider } from "@mantine/core";
import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { queryClient, takeTokenFromAddress } from "./api";
import { App } from "./App";

takeTokenFromAddress();
addEventListener("hashchange", () => takeTokenFromAddress() && location.reload());

// The Content-Security-Policy forbids style elements. style.css therefore sets Mantine's variables,
// and the console uses no component or option that injects styles: responsive props, Grid,
// SimpleGrid, AppShell and scroll locking.
createRoot(document.getElementById("root")!).render(
  <MantineProvider
    defaultColorScheme="auto"
    withCssVariables={false}
    withGlobalClasses={false}
    theme={{
      primaryColor: "indigo",
      components: {
        Modal: { defaultProps: { lockScroll: false, closeButtonProps: { "aria-label": "Close" } } },
        Tooltip: { defaultProps: { multiline: true, maw: 360, events: { hover: true, focus: true, touch: true } } },
      },
    }}
  >
    <QueryClientProvider client={queryClient}>
      <App />
    </QueryClientProvider>
  </MantineProvider>,
);
