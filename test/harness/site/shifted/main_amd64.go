// Command shifted is pelorus with a wall clock that a test can move. It adds the seconds in the
// file that FAKETIME_TIMESTAMP_FILE names, such as "+3600", to the result of every time.Now in the
// process, including those of libraries. The monotonic clock is unchanged.
//
// libfaketime cannot do this, because Go calls the kernel's vDSO without the C library. The command
// instead replaces the runtime's pointer to that function, so the product needs no hook.
package main

import (
	"context"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/cli"
)

const readInterval = 50 * time.Millisecond

// interceptClock makes the runtime read clocks through a function that adds the offset. It returns
// false if the runtime does not use the vDSO. Call it once.
func interceptClock() bool

// setOffset sets the seconds that are added to the wall clock.
func setOffset(seconds int64)

func main() {
	if file := os.Getenv("FAKETIME_TIMESTAMP_FILE"); file != "" {
		if !interceptClock() {
			panic("cannot shift the clock: the kernel provides no vDSO")
		}
		readOffset(file)
		go func() {
			for retry.Sleep(context.Background(), readInterval) == nil {
				readOffset(file)
			}
		}()
	}
	os.Exit(cli.Main(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

func readOffset(file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		panic(err)
	}
	seconds, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		panic(err)
	}
	setOffset(seconds)
}
