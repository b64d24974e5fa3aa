package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Internal errors, which indicate a bug in Pelorus.
const (
	InternalFault Code = 1900 // detail
)

func internalErrors() []Info {
	return []Info{
		{Code: InternalFault, Errno: errno.Unknown, RPC: Internal,
			Text: "internal error: %s", Args: []string{"detail"},
			Cause: "Pelorus encountered an unexpected condition. The log has more details.",
			Hint:  "Please report a bug and include the log lines from the time of the error."},
	}
}
