package rows

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/go-sql-driver/mysql"
	"golang.org/x/sync/errgroup"
)

// fileRows is the number of rows loaded per transaction, about what a target receives from one
// chunk batch of a copy.
const fileRows = 20_000

// floor measures the minimum cost of a copy on the targets. Each loads its rows from in-memory
// files and builds the index, with no source reads, routing, replication or concurrent writes. No
// copy that writes the targets' binlogs can be much faster on the same machine.
func (b *fixture) floor(ctx context.Context, round int, _ string) error {
	dbs, files := make([]*sql.DB, len(b.targets)), make([][][]byte, len(b.targets))
	for i, t := range b.targets {
		db, err := b.db(t)
		if err != nil {
			return err
		}
		defer db.Close()
		if files[i], err = filesOf(ctx, db); err != nil {
			return fmt.Errorf("read the rows of %s: %w", t.Shard, err)
		}
		dbs[i] = db
	}
	each := func(do func(i int) error) error {
		var work errgroup.Group
		for i := range dbs {
			work.Go(func() error { return do(i) })
		}
		return work.Wait()
	}
	bare := strings.NewReplacer("sbtest1", "peer.sbtest1", ", "+indexSQL, "").Replace(tableSQL)
	if err := each(func(i int) error { return execAll(ctx, dbs[i], "CREATE DATABASE peer", bare) }); err != nil {
		return err
	}
	if err := b.timeCopy(round, Floor, func() error {
		return each(func(i int) error { return load(ctx, dbs[i], "rows"+strconv.Itoa(i), files[i]) })
	}); err != nil {
		return err
	}
	return each(func(i int) error { return execAll(ctx, dbs[i], "DROP DATABASE peer") })
}

// filesOf dumps the table into in-memory files for LOAD DATA. Its values need no escaping.
func filesOf(ctx context.Context, db *sql.DB) (files [][]byte, err error) {
	rows, err := db.QueryContext(ctx, `SELECT CONCAT_WS('\t', id, k, c, pad) FROM sbtest1 ORDER BY id`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for n := 0; rows.Next(); n++ {
		var line sql.RawBytes
		if err := rows.Scan(&line); err != nil {
			return nil, err
		}
		if n%fileRows == 0 {
			files = append(files, nil)
		}
		files[n/fileRows] = append(append(files[n/fileRows], line...), '\n')
	}
	return files, rows.Err()
}

// load loads the files and builds the index. name must be unique among concurrent calls.
func load(ctx context.Context, db *sql.DB, name string, files [][]byte) error {
	defer mysql.DeregisterReaderHandler(name)
	for _, file := range files {
		mysql.RegisterReaderHandler(name, func() io.Reader { return bytes.NewReader(file) })
		if err := execAll(ctx, db,
			"LOAD DATA LOCAL INFILE 'Reader::"+name+"' INTO TABLE peer.sbtest1 CHARACTER SET binary"); err != nil {
			return err
		}
	}
	return execAll(ctx, db, "ALTER TABLE peer.sbtest1 ADD "+indexSQL)
}

func execAll(ctx context.Context, db *sql.DB, statements ...string) error {
	for _, s := range statements {
		if _, err := db.ExecContext(ctx, s); err != nil {
			return fmt.Errorf("%.60s: %w", s, err)
		}
	}
	return nil
}
