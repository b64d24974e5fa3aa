package spec

import (
	"slices"
	"strings"
)

// optionPrefixes can precede the name of any server option, also one after the other.
var optionPrefixes = []string{"loose_", "skip_", "disable_", "enable_", "maximum_", "autoset_", "plugin_"}

// readingsOf returns the names that a server may look up for the name of an option: the name
// itself, and what remains after each of its prefixes. The part before a period names a key cache.
func readingsOf(name string) []string {
	readings := []string{name}
	for {
		_, rest, hasPrefix := strings.Cut(name, ".")
		for i := 0; !hasPrefix && i < len(optionPrefixes); i++ {
			rest, hasPrefix = strings.CutPrefix(name, optionPrefixes[i])
		}
		if !hasPrefix || rest == "" {
			return readings
		}
		name = rest
		readings = append(readings, name)
	}
}

// checkSpelling refuses an option that a server may read as a reserved one with another name.
// MariaDB accepts any unambiguous start of a name. A prefix can change the value, so the option is
// refused whatever its value is.
func (s *Spec) checkSpelling(path, name string) error {
	for _, reserved := range reservedOptions {
		if slices.Contains(strings.Fields(reserved.names), name) {
			return nil // checkServerOptions has checked its value
		}
	}
	for _, reserved := range reservedOptions {
		for full := range strings.FieldsSeq(reserved.names) {
			abbreviates := func(reading string) bool { return strings.HasPrefix(full, reading) }
			if slices.ContainsFunc(readingsOf(name), abbreviates) {
				return s.Errorf(path, "remove %s, which a server may read as %s: %s", name, full, reserved.reason)
			}
		}
	}
	return nil
}
