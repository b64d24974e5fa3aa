//go:build !failpoint

package node

import "github.com/pelorusdb/pelorus/internal/workflow/run"

// addCrashes does nothing. Only builds with the failpoint tag can inject faults.
func addCrashes(*run.Config) {}
