// Command tally reads the events of one or more test runs (see "go doc test2json") from standard
// input and prints the closing line "N passed, N failed, N skipped", which counts top-level tests.
//
// It exits with status 1 if a test or package failed, if a -run pattern matched nothing, or if no
// test passed.
package main

import (
	"fmt"
	"os"

	"github.com/pelorusdb/pelorus/test/outcome"
)

func main() {
	results, err := outcome.Read(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "tally: read test events:", err)
	}
	if err != nil || !results.Report(os.Stdout) {
		os.Exit(1)
	}
}
