package servers

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// DefaultMySQL is the version on which tests run unless they name another, because most users run
// it. scripts/test.sh has the same default.
const DefaultMySQL = "mysql-8.4"

// exitNotInstalled is the exit status of scripts/server.sh for a server that is absent.
const exitNotInstalled = 3

// Versions returns the names of the tested server versions, such as "mysql-8.4".
func Versions(t testing.TB) []string {
	t.Helper()
	out, err := serverScript(t, "--tested").Output()
	if err != nil {
		t.Fatalf("list the tested servers: %v", err)
	}
	return strings.Fields(string(out))
}

// BinaryOf returns the server binary of one of the Versions. Some come from conda-forge, which not
// every machine can use. The test is therefore skipped if the server is not installed, unless
// PELORUS_SERVERS is "required".
func BinaryOf(t testing.TB, version string) string {
	t.Helper()
	testenv.Require(t, testenv.Gate)
	out, err := serverScript(t, "--installed", version).CombinedOutput()
	text := strings.TrimSpace(string(out))
	exit, exited := errors.AsType[*exec.ExitError](err)
	absent := exited && exit.ExitCode() == exitNotInstalled
	if absent && os.Getenv("PELORUS_SERVERS") != "required" {
		t.Skip(text)
	}
	if err != nil {
		t.Fatalf("find %s: %v: %s", version, err, text)
	}
	return text
}

// HasVectors reports whether a MySQL server of this version has the type VECTOR. 8.x lacks it.
func HasVectors(version string) bool { return !strings.HasPrefix(version, "8.") }

// ForEachSource runs f as a subtest with the binary of each server that an import can read: the
// Versions and the OlderBinaries.
func ForEachSource(t *testing.T, f func(t *testing.T, binary string)) {
	t.Helper()
	testenv.Require(t, testenv.Full)
	for _, version := range Versions(t) {
		t.Run(version, func(t *testing.T) { f(t, BinaryOf(t, version)) })
	}
	for _, binary := range OlderBinaries() {
		t.Run(filepath.Base(filepath.Join(binary, "../..")), func(t *testing.T) { f(t, binary) })
	}
}

// serverScript returns a command for scripts/server.sh, which knows where servers are installed.
func serverScript(t testing.TB, args ...string) *exec.Cmd {
	t.Helper()
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		t.Fatalf("find the module's directory: %v", err)
	}
	return exec.Command(filepath.Join(strings.TrimSpace(string(root)), "scripts", "server.sh"), args...)
}
