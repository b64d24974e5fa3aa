package support

import (
	"runtime"
	"strings"
	"testing"
)

func TestHeapProfileListsOnlyLiveMemory(t *testing.T) {
	isListed := func() bool {
		runtime.GC()
		runtime.GC()
		for part := range strings.SplitSeq(heapProfile(), "\n\n") {
			if strings.HasPrefix(part, "64.0 MiB\n") && strings.Contains(part, t.Name()) {
				return true
			}
		}
		return false
	}
	held := make([]byte, 64<<20) // too large for the sampling to miss
	if !isListed() {
		t.Errorf("the profile lacks live memory:\n%s", heapProfile())
	}
	runtime.KeepAlive(held)
	if isListed() {
		t.Errorf("the profile has freed memory:\n%s", heapProfile())
	}
}
