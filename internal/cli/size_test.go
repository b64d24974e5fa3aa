package cli

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

var validSizes = map[string]int64{
	"0": 0, "1025": 1025, "0x1B": 27, "1_000": 1000, "9223372036854775807": math.MaxInt64, "0B": 0, "7b": 7,
	"64MiB": 64 << 20, "64 mib": 64 << 20, "64Mi": 64 << 20, "64M": 64 << 20, "010k": 10 << 10,
	"64MB": 64_000_000, "1.5G": 3 << 29, "1.001kB": 1001, "7EiB": 7 << 60,
}

func TestSizeValue(t *testing.T) {
	for text, want := range validSizes {
		var got int64
		if err := newSizeValue(&got).Set(text); err != nil || got != want {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
	for want, texts := range map[error][]string{
		errSizeSyntax:   {"", "MiB", "lots", "1.5", "1.5B", "1,5GiB", "1.2.3M", "64MiBs", "1e3"},
		errSizeNegative: {"-1", "-64MiB"},
		errSizeTooLarge: {"9223372036854775808", "8EiB", "16EiB", "18446744073709551617"},
	} {
		for _, text := range texts {
			got := int64(1)
			if err := newSizeValue(&got).Set(text); !errors.Is(err, want) || got != 1 {
				t.Errorf("%q: got %d, %v; want an unchanged value and %q", text, got, err, want)
			}
		}
	}
	for bytes, want := range map[uint64]string{0: "0", 1025: "1025", 64 << 20: "64MiB", 3 << 29: "1536MiB"} {
		if got := newSizeValue(&bytes).String(); got != want {
			t.Errorf("%d is shown as %s, want %s", bytes, got, want)
		}
	}
}

func TestSizeFlags(t *testing.T) {
	for _, cmd := range descendants(newRoot()) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden && strings.Contains(f.Name+f.Usage, "bytes") && f.Value.Type() != "size" {
				t.Errorf("%s --%s does not accept units", cmd.CommandPath(), f.Name)
			}
		})
	}
	t.Setenv("PELORUS_GATEWAY_MEMORY", "-1G")
	for line, want := range map[string]string{
		"run gateway --max-packet lots": `"--max-packet" flag: expected a number of bytes`,
		"run gateway":                   `PELORUS_GATEWAY_MEMORY: invalid argument "-1G"`,
	} {
		code, _, errOut := run(t, "", strings.Fields(line)...)
		if code != exitUsage || !strings.Contains(errOut, want) {
			t.Errorf("%s: exit code %d, %q; want a usage error with %q", line, code, errOut, want)
		}
	}
}

// FuzzSize checks that plain numbers mean what they mean to an integer flag, and that String is
// exact.
func FuzzSize(f *testing.F) {
	for text := range validSizes {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var got, again int64
		err := newSizeValue(&got).Set(text)
		if want, intErr := strconv.ParseInt(text, 0, 64); intErr == nil && want >= 0 && (err != nil || got != want) {
			t.Fatalf("%q: got %d, %v; want %d", text, got, err, want)
		}
		shown := newSizeValue(&got).String()
		if err := newSizeValue(&again).Set(shown); err != nil || again != got {
			t.Fatalf("%q: %d is shown as %s, which parses as %d, %v", text, got, shown, again, err)
		}
	})
}
