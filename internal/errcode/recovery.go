package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about orchestrator policy and recoveries.
const (
	HookRefused   Code = 2101 // hook, reason
	PolicyInvalid Code = 2102 // detail
)

func recoveryErrors() []Info {
	return []Info{
		{Code: HookRefused, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "hook %s does not allow the recovery: %s", Args: []string{"hook", "reason"},
			Cause: "A \"before\" hook vetoed the recovery. The recovery did not start.",
			Hint:  "Address the reason that the hook reported, or disable its veto in the --hooks file."},
		{Code: PolicyInvalid, Errno: errno.Unknown, RPC: InvalidArgument,
			Text: "invalid orchestrator policy: %s", Args: []string{"detail"},
			Cause: "A mode, maintenance window or recovery acknowledgement is incomplete or exceeds a limit.",
			Hint:  "Correct the value named in the message. See docs/guides/orchestrator.md."},
	}
}
