package cli

import (
	"maps"
	"slices"

	"github.com/spf13/cobra"
)

// formerFlagNames maps each renamed flag to its former name, which remains valid on the command
// line and in the environment.
var formerFlagNames = map[string]string{
	"accept-data-loss":   "lose-received",
	"action":             "cure",
	"buffer-bytes":       "held-bytes",
	"buffer-statements":  "held-statements",
	"buffer-timeout":     "wait-primary",
	"no-throttle":        "full-speed",
	"reconcile-interval": "keep-interval",
}

// addDeprecatedFlags adds a hidden alias for each renamed flag of cmd and its descendants. It does
// not use MarkDeprecated, whose warning cobra would mix into the output of --json.
func addDeprecatedFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	for name, former := range formerFlagNames {
		current := flags.Lookup(name)
		if current == nil {
			continue
		}
		flags.Func(former, "", func(value string) error {
			warnDeprecated(cmd, "--"+former, "--"+name)
			current.Changed = true
			return current.Value.Set(value)
		})
		alias := flags.Lookup(former)
		alias.Hidden, alias.NoOptDefVal = true, current.NoOptDefVal
	}
	for _, sub := range cmd.Commands() {
		addDeprecatedFlags(sub)
	}
}

// isDeprecatedFlag reports whether name is the former name of a flag.
func isDeprecatedFlag(name string) bool {
	return slices.Contains(slices.Collect(maps.Values(formerFlagNames)), name)
}

func warnDeprecated(cmd *cobra.Command, former, current string) {
	cmd.PrintErrf("pelorus: warning: %s is deprecated; use %s\n", former, current)
}
