//go:build !failpoint

package gateway

import "github.com/pelorusdb/pelorus/internal/gateway/txn"

// commitHooks returns no hooks. Only builds with the failpoint tag can inject faults.
func commitHooks() txn.Hooks { return txn.Hooks{} }
