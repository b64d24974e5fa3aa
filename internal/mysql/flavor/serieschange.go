package flavor

import "fmt"

// IsLaterSeries reports whether a is a later release series than b. Both have the form MAJOR.MINOR,
// and the result is false if either has not.
func IsLaterSeries(a, b string) bool {
	if a == b {
		return false
	}
	x, knowsA := parseVersion(a + ".0")
	y, knowsB := parseVersion(b + ".0")
	return knowsA && knowsB && x.Compare(y) > 0
}

// CheckSeriesChange returns an error unless a server of the series to can take over the data of the
// series from. name is "mysql" or "mariadb".
func CheckSeriesChange(name, from, to string) error {
	// MySQL's manual ("Upgrade Paths") lets no upgrade skip a series with long-term support.
	const longTerm = "8.4"
	switch {
	case IsLaterSeries(from, to):
		return fmt.Errorf("%s %s cannot be downgraded to %s", name, from, to)
	case name == "mysql" && IsLaterSeries(longTerm, from) && IsLaterSeries(to, longTerm):
		return fmt.Errorf("mysql %s must be upgraded to %s before %s", from, longTerm, to)
	}
	return nil
}
