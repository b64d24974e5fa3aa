package analysis_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
)

const head = `# Findings

This page lists the problems that the orchestrator detects in a shard, the recovery action for each, and the facts
that each rule reads.

A rule's condition is true, false or *unknown*. Only a true condition can start a recovery. If an older agent does not
report a fact, a rule may be disabled, but the missing fact never causes a recovery.

Findings are listed and repaired in priority order. Until a primary failure is ruled out, the orchestrator defers the
repairs that a failover would supersede.

A recovery starts only if policy allows it:

- The orchestrator is not in observe mode, and recoveries are not frozen.
- The shard is not under maintenance. A failed primary is replaced even during maintenance.
- No other recovery is running on the shard.
- The cooldown since the last recovery for the same cause has passed.
- After a failed emergency reparent, another one for the same cause waits up to 4 minutes for new evidence.

Unqualified fact names refer to the shard or to the affected tablet. This file is generated from the rules in
` + "`internal/orch/analysis` (`go test ./internal/orch/analysis -rewrite`)" + `.
`

// document returns the expected contents of docs/reference/findings.md.
func document() string {
	var b strings.Builder
	b.WriteString(head)
	for _, a := range analysis.Rules() {
		scope := "the shard"
		if a.Scope == analysis.TabletScope {
			scope = "each tablet"
		}
		fmt.Fprintf(&b, "\n## %s\nOf %s: %s.\n\n", a.Code, scope, a.Description)
		switch {
		case a.Action == analysis.NoRecovery:
			fmt.Fprintf(&b, "*No automatic recovery*: %s.", a.Reason)
		case a.Reason != "":
			fmt.Fprintf(&b, "*Recovery*: `%s`, %s.", a.Action, a.Reason)
		default:
			fmt.Fprintf(&b, "*Recovery*: `%s`.", a.Action)
		}
		if a.After > 0 {
			fmt.Fprintf(&b, " The condition must persist for %s.", a.After)
		}
		if a.Detail != "" {
			fmt.Fprintf(&b, " *Also reported*, if known: %s.", a.Detail)
		}
		fmt.Fprintf(&b, " *Facts used*: %s.\n", strings.Join(a.Needs, ", "))
	}
	return b.String()
}

func TestDocument(t *testing.T) {
	golden.Check(t, "../../../docs/reference/findings.md", document())
}
