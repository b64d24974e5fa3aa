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
	return fmt.Sprintf("%s %d.%d", f.pick("MySQL", "MariaDB"), f.version.Major, f.version.Minor)
}

// UntestedWarning returns a warning for operators if the server's series is not in TestedSeries,
// and "" otherwise.
func (f *Flavor) UntestedWarning() string {
	if slices.Contains(TestedSeries(), f.Series()) {
		return ""
	}
	return fmt.Sprintf("Pelorus is not tested with %s, only with %s", f.Series(), strings.Join(TestedSeries(), ", "))
}
