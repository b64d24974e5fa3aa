// Package console tests the web console in Chromium. The browser's part of each test is a scenario
// in web/e2e/scenarios.mjs. "scripts/setup.sh browser" installs what it needs.
package console

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

const scenarioTimeout = 10 * time.Minute

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runScenario opens link in a new browser and runs a scenario. answer serves the scenario's
// requests, each of which is a list of words. An answer is one line.
func runScenario(t *testing.T, name, link string, answer func(words []string) string) {
	t.Helper()
	if _, err := os.Stat("../../../web/node_modules/playwright-core"); err != nil {
		t.Fatalf("run `scripts/setup.sh browser` first: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), scenarioTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", "../../../web/e2e/scenarios.mjs", name, link)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // Playwright then ends the browser
	cmd.WaitDelay = time.Minute
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = cmd.Stdout
	must(t, cmd.Start())
	defer func() { // also if answer fails the test
		if t.Failed() {
			cancel()
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("scenario %s: %v", name, err)
		}
	}()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if request, ok := strings.CutPrefix(lines.Text(), "@"); ok {
			_, err := fmt.Fprintln(in, strings.ReplaceAll(answer(strings.Fields(request)), "\n", " "))
			must(t, err)
		} else {
			t.Log(lines.Text())
		}
	}
}
