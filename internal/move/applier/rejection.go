package applier

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// IsRejection reports whether a server rejected a statement because of its schema, data or grants.
func IsRejection(err error) bool {
	if errno.Is(err, errno.TooManyUserConnections, errno.UserLimitReached) {
		return false // these are in the class of access errors, but end when other sessions do
	}
	return errno.InClass(err, errno.ClassCardinality, errno.ClassData, errno.ClassConstraint) ||
		errno.InClass(err, errno.ClassSyntaxOrAccess) ||
		errno.Is(err, errno.PacketTooLarge, errno.NoDefault, errno.IncorrectValue, errno.NoPartitionForValue,
			errno.Signaled, errno.MariaDBGeneratedValue, errno.GeneratedValue, errno.CheckViolated)
}
