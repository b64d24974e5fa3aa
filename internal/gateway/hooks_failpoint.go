//go:build failpoint

package gateway

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/gateway/txn"
)

// commitHooks injects faults into commits, for tests. PELORUS_FAILPOINTS names a directory. A file
// in it that is named like a txn.Fault activates that fault. The first gateway that reaches a step
// removes the file kill-STEP or stop-STEP, and sends itself SIGKILL or SIGSTOP.
func commitHooks() txn.Hooks {
	dir := os.Getenv("PELORUS_FAILPOINTS")
	if dir == "" {
		return txn.Hooks{}
	}
	return txn.Hooks{
		At: func(step string) {
			if os.Remove(filepath.Join(dir, "kill-"+step)) == nil {
				_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // a process can always signal itself
				select {}
			}
			if os.Remove(filepath.Join(dir, "stop-"+step)) == nil {
				runtime.LockOSThread() // a signal to another thread would let this one continue briefly
				defer runtime.UnlockOSThread()
				_ = syscall.Tgkill(os.Getpid(), syscall.Gettid(), syscall.SIGSTOP)
			}
		},
		Active: func(f txn.Fault) bool {
			_, err := os.Stat(filepath.Join(dir, string(f)))
			return err == nil
		},
	}
}
