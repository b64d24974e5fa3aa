package main

import (
	"io"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// TestDDLBench runs one round of the benchmark. No timing is asserted.
func TestDDLBench(t *testing.T) {
	testenv.Require(t, testenv.Full)
	cfg, err := parseFlags([]string{
		"-what", whatDDL, "-rounds", "1", "-pelorus", cluster.Binary(t), "-out", t.TempDir(),
	}, io.Discard)
	if err == nil {
		err = runAll(t.Context(), cfg, t.Output())
	}
	if err != nil {
		t.Fatal(err)
	}
}
