// Command pelorus is the single binary for all Pelorus server roles and the command-line client.
// Run `pelorus help` for a list of commands. They are implemented in internal/cli.
package main

import (
	"os"

	"github.com/pelorusdb/pelorus/internal/cli"
)

func main() {
	os.Exit(cli.Main(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
