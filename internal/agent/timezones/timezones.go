// Package timezones fills the time zone tables of a managed server, so that CONVERT_TZ and
// time_zone accept names such as Europe/Berlin.
//
// The rules are part of the binary. The hosts' own copies can differ, and shards that disagree
// about a zone would give wrong answers. A new data directory gets the rules when it is
// initialized. Any other server is loaded by its own agent, without the binlog.
package timezones

import (
	"archive/zip"
	"context"
	_ "embed"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// archive is the IANA time zone database, which is in the public domain, with one TZif file for
// each name. To update it, copy lib/time/zoneinfo.zip from a Go distribution and change Version.
//
//go:embed zoneinfo.zip
var archive string

// Version is the release of the IANA database. Later releases sort after earlier ones.
const Version = "2025c"

// markerPrefix and a Version form another name for UTC, which shows who has loaded the tables.
const markerPrefix = "Pelorus/"

// Load fills the tables if they are empty or have an older Version, and reports whether it did. It
// keeps tables that an administrator has loaded. A running server keeps the rules of each zone that
// it has already used until it restarts.
func Load(ctx context.Context, db *dba.DB, fl *flavor.Flavor) (loaded bool, err error) {
	r, err := db.Query(ctx, "SELECT COUNT(*), MAX(IF(Name LIKE '"+markerPrefix+"%', Name, NULL)) "+
		"FROM mysql.time_zone_name")
	if err != nil {
		return false, fmt.Errorf("check the time zone tables: %w", err)
	}
	files, err := openArchive()
	if err != nil {
		return false, err
	}
	names, _ := strconv.Atoi(r.Text(0, 0)) // COUNT is a number
	if !needsLoad(names, r.Text(0, 1), len(files.File)+1) {
		return false, nil
	}
	// MariaDB's tables have no transactions and commit each statement, so fewer ones are faster.
	statements, err := loadStatements(files, math.MaxInt32)
	if err != nil {
		return false, err
	}
	err = db.Session(ctx, func(c *dba.Conn) error {
		return dba.WithoutSuperReadOnly(ctx, c, fl, func() error {
			// A binlogged write on a replica would be an errant transaction. A backup lock must not
			// hold up the agent.
			if err := c.Exec(ctx, fl.NoBinlog(), "SET SESSION lock_wait_timeout = 5"); err != nil {
				return err
			}
			if err := c.Exec(ctx, statements...); err != nil {
				_ = c.Exec(ctx, "ROLLBACK") // super_read_only cannot be restored inside a transaction
				return err
			}
			return nil
		})
	})
	if err != nil {
		return false, fmt.Errorf("load the time zone tables: %w", err)
	}
	return true, nil
}

// Script returns the SQL that fills the tables while a data directory is initialized, with one
// statement on each line.
func Script() (string, error) {
	files, err := openArchive()
	if err != nil {
		return "", err
	}
	// A server reads the script through a fixed buffer. This keeps each line below 10,000 bytes.
	const rowsPerInsert = 250
	statements, err := loadStatements(files, rowsPerInsert)
	if err != nil {
		return "", err
	}
	return strings.Join(statements, ";\n") + ";\n", nil
}

func openArchive() (*zip.Reader, error) {
	files, err := zip.NewReader(strings.NewReader(archive), int64(len(archive)))
	if err != nil {
		return nil, fmt.Errorf("open the time zone database: %w", err)
	}
	return files, nil
}

// needsLoad decides from the number of names on a server and its marker, which may be "". complete
// is the number of names after a load of this Version.
func needsLoad(names int, marker string, complete int) bool {
	version, isOurs := strings.CutPrefix(marker, markerPrefix)
	switch {
	case !isOurs:
		return names == 0
	case version == Version: // MariaDB's tables have no transactions, so a load can have stopped halfway
		return names < complete
	}
	// After a rollback of Pelorus, the newer rules are still the better ones.
	return version < Version
}

// loadStatements returns the statements that replace the contents of the tables.
func loadStatements(files *zip.Reader, rowsPerInsert int) ([]string, error) {
	var t tables
	ids := map[string]int{} // aliases such as Europe/Vatican have equal files, and share their rows
	var names []string
	for _, f := range files.File {
		data, err := readFile(f)
		if err != nil {
			return nil, fmt.Errorf("read the time zone %s: %w", f.Name, err)
		}
		id, known := ids[string(data)]
		if !known {
			zone, err := time.LoadLocationFromTZData(f.Name, data)
			if err != nil {
				return nil, fmt.Errorf("parse the time zone %s: %w", f.Name, err)
			}
			id = len(ids) + 1
			ids[string(data)] = id
			t.add(id, zone)
		}
		names = append(names, fmt.Sprintf("(%s,%d)", value.String(f.Name), id))
		if f.Name == "UTC" { // the marker is the first row, so that even a part of the names has it
			names = append([]string{fmt.Sprintf("('%s%s',%d)", markerPrefix, Version, id)}, names...)
		}
	}
	// A server finds a zone by its name, so the names go first and return last.
	statements := []string{
		"START TRANSACTION",
		"DELETE FROM mysql.time_zone_name ORDER BY Name LIKE '" + markerPrefix + "%'",
		"DELETE FROM mysql.time_zone",
		"DELETE FROM mysql.time_zone_transition_type",
		"DELETE FROM mysql.time_zone_transition",
	}
	insert := func(into string, rows []string) {
		for batch := range slices.Chunk(rows, rowsPerInsert) {
			statements = append(statements, "INSERT INTO mysql."+into+" VALUES "+strings.Join(batch, ","))
		}
	}
	insert("time_zone (Time_zone_id, Use_leap_seconds)", t.zones)
	insert("time_zone_transition_type (Time_zone_id, Transition_type_id, `Offset`, Is_DST, Abbreviation)", t.types)
	insert("time_zone_transition (Time_zone_id, Transition_time, Transition_type_id)", t.transitions)
	insert("time_zone_name (Name, Time_zone_id)", names)
	return append(statements, "COMMIT"), nil
}

func readFile(f *zip.File) ([]byte, error) {
	r, err := f.Open()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

// tables has the rows of three tables, as SQL.
type tables struct{ zones, types, transitions []string }

// The range of the transitions, in seconds since 1970. Servers convert no earlier times. They read
// at most 370 transitions of a zone, and their own loader also ends with 2037.
const (
	firstTransition = -2 * 24 * 3600
	endOfRules      = 1<<31 - 1
)

// add appends the rows of one zone.
func (t *tables) add(id int, zone *time.Location) {
	t.zones = append(t.zones, fmt.Sprintf("(%d,'N')", id))
	types := map[string]int{}
	previous := -1
	for at := time.Unix(firstTransition, 0).In(zone); at.Unix() <= endOfRules; {
		abbreviation, offset := at.Zone()
		columns := fmt.Sprintf("%d,%t,%s", offset, at.IsDST(), value.String(abbreviation))
		typeID, known := types[columns]
		if !known {
			typeID = len(types)
			types[columns] = typeID
			t.types = append(t.types, fmt.Sprintf("(%d,%d,%s)", id, typeID, columns))
		}
		// Where a rule generates the transitions, package time also reports each new year as one.
		if typeID != previous {
			t.transitions = append(t.transitions, fmt.Sprintf("(%d,%d,%d)", id, at.Unix(), typeID))
		}
		previous = typeID

		_, end := at.ZoneBounds()
		switch {
		case end.IsZero(): // the zone never changes again
			return
		case end.After(at):
			at = end
		default: // package time ends a leap year one day early
			at = at.Add(24 * time.Hour)
		}
	}
}
