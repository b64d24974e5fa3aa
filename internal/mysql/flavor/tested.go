package flavor

import (
	"fmt"
	"slices"
	"strings"
)

// TestedSeries returns the release series that the version matrix in test/e2e/matrix covers, in the
// form of Series.
func TestedSeries() []string {
	return []string{"MySQL 8.0", "MySQL 8.4", "MySQL 9.7", "MariaDB 10.11", "MariaDB 11.8"}
}

// Series returns the server's release series, such as "MySQL 8.4".
func (f *Flavor) Series() string {
	return f.pick("MySQL ", "MariaDB ") + f.SeriesNumber()
}

// SeriesNumber returns the release series without the flavor, such as "8.4".
func (f *Flavor) SeriesNumber() string { return fmt.Sprintf("%d.%d", f.version.Major, f.version.Minor) }

// OlderSeries reports whether f is of the same kind as other and of an earlier release series.
func (f *Flavor) OlderSeries(other *Flavor) bool {
	return f.kind == other.kind && !f.CanReplicateFrom(other)
}

// UntestedWarning returns a warning for operators if the server's series is not in TestedSeries,
// and "" otherwise.
func (f *Flavor) UntestedWarning() string {
	if slices.Contains(TestedSeries(), f.Series()) {
		return ""
	}
	return fmt.Sprintf("Pelorus is not tested with %s, only with %s", f.Series(), strings.Join(TestedSeries(), ", "))
}
