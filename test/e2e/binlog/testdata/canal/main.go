// Command canal prints the changes that go-mysql's canal reads from a gateway, one on each line.
// It is a module of its own, so that Pelorus does not depend on go-mysql.
//
// Usage: canal ADDRESS USER PASSWORD FLAVOR gtid|file
package main

import (
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/go-mysql-org/go-mysql/canal"
)

type printer struct{ canal.DummyEventHandler }

func (p *printer) OnRow(e *canal.RowsEvent) error {
	for i, row := range e.Rows {
		// An update has the old and the new row.
		if e.Action != canal.UpdateAction || i%2 == 1 {
			id, name := row[e.Table.FindColumn("id")], row[e.Table.FindColumn("name")]
			fmt.Printf("%s %s %v %s\n", e.Action, e.Table, id, name)
		}
	}
	return nil
}

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5] == "gtid"); err != nil {
		log.Fatal(err)
	}
}

func run(address, user, password, flavor string, byGTID bool) error {
	cfg := canal.NewDefaultConfig()
	cfg.Addr = address
	cfg.User = user
	cfg.Password = password
	cfg.Flavor = flavor
	cfg.Dump.ExecutionPath = ""
	cfg.HeartbeatPeriod = 50 * time.Millisecond
	cfg.SemiSyncEnabled = true
	cfg.DisableRetrySync = true
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil))
	c, err := canal.NewCanal(cfg)
	if err != nil {
		return err
	}
	c.SetEventHandler(new(printer))
	if err := c.CheckBinlogRowImage("FULL"); err != nil {
		return err
	}
	position, err := c.GetMasterPos()
	if err != nil {
		return err
	}
	executed, err := c.GetMasterGTIDSet()
	if err != nil {
		return err
	}
	fmt.Println("ready")
	if byGTID {
		return c.StartFromGTID(executed)
	}
	return c.RunFrom(position)
}
