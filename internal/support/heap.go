package support

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"runtime"
	"slices"
	"strings"
)

// maxHeapStacks and maxHeapFrames keep a heap profile at about 50 KB. The text format of pprof also
// lists all memory that has been freed, which would crowd the logs out of a bundle.
const maxHeapStacks, maxHeapFrames = 40, 12

// heapProfile lists the call stacks that have allocated most of the live heap, largest first. It
// can be two collections old. It has only sizes and places in the code, never contents.
func heapProfile() string {
	var records []runtime.MemProfileRecord
	n, isComplete := runtime.MemProfile(nil, false)
	for !isComplete {
		records = make([]runtime.MemProfileRecord, 2*n) // the profile can grow between the calls
		n, isComplete = runtime.MemProfile(records, false)
	}
	sizes := map[string]float64{}
	for _, r := range records[:n] {
		// The runtime samples allocations, and is more likely to choose a large one.
		objectBytes := float64(r.InUseBytes()) / float64(r.InUseObjects())
		probability := 1 - math.Exp(-objectBytes/float64(runtime.MemProfileRate))
		sizes[formatStack(r.Stack())] += float64(r.InUseBytes()) / probability
	}
	stacks := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Compare(sizes[b], sizes[a]) })
	var text strings.Builder
	text.WriteString("The largest parts of the live heap, estimated from samples.\n")
	for _, stack := range stacks[:min(len(stacks), maxHeapStacks)] {
		fmt.Fprintf(&text, "\n%.1f MiB\n%s", sizes[stack]/(1<<20), stack)
	}
	return text.String()
}

func formatStack(stack []uintptr) string {
	var text strings.Builder
	frames := runtime.CallersFrames(stack)
	for range maxHeapFrames {
		frame, hasMore := frames.Next()
		fmt.Fprintf(&text, "\t%s:%d\n", frame.Function, frame.Line)
		if !hasMore {
			break
		}
	}
	return text.String()
}
