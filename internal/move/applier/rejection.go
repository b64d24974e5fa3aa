package applier

import (
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// IsRejection reports whether a server rejected a statement because of its schema, data or grants.
func IsRejection(err error) bool {
	e, ok := errors.AsType[*wire.MySQLError](err)
	if !ok {
		return false
	}
	const (
		packetTooLarge, tooManyUserConnections, userLimit = 1153, 1203, 1226
		noDefault, wrongValue, noPartition, signaled      = 1364, 1366, 1526, 1644
		generatedMariaDB, generated, checkViolated        = 1906, 3105, 3819
	)
	switch e.Errno {
	case tooManyUserConnections, userLimit:
		return false
	case packetTooLarge, noDefault, wrongValue, noPartition, signaled, generatedMariaDB, generated, checkViolated:
		return true
	}
	// The SQLSTATE classes for cardinality, data, constraint, and syntax or access errors.
	return slices.ContainsFunc([]string{"21", "22", "23", "42"}, func(class string) bool {
		return strings.HasPrefix(e.State, class)
	})
}
