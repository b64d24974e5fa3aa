package pool

import (
	"context"
	"fmt"
)

// Database is the default database of a connection.
type Database struct {
	Name string // on the server
	// ID tells a database from an earlier one of the same name. A server reads a database's
	// character set and the account's privileges on it only when a connection selects it.
	ID uint64
}

// NoDatabase returns the default database for a statement that must not find any application's
// tables. A connection cannot deselect its database, but every account may select this one.
func NoDatabase() Database { return Database{Name: "information_schema"} }

// databaseFor returns the default database that a request asks for.
func (p *Pool) databaseFor(r *Request) Database {
	switch {
	case r.Database != Database{}:
		return r.Database
	case r.Identity != nil && r.Identity.NoDatabase:
		return NoDatabase()
	}
	return Database{Name: p.cfg.Dial.Database}
}

// Database returns the connection's default database.
func (c *Conn) Database() Database { return c.database }

// IsIn reports whether db is certainly the connection's default database.
func (c *Conn) IsIn(db Database) bool { return c.database == db && !c.mayHaveLeft }

// MayChangeDatabase records that the next statement may run USE, so that the one after it selects
// its database again.
func (c *Conn) MayChangeDatabase() { c.mayHaveLeft = true }

// Reselect has the server read the defaults of the connection's database again.
func (c *Conn) Reselect(ctx context.Context) error {
	if c.database.Name == "" {
		return nil
	}
	return c.selectAfresh(ctx, c.database)
}

// selectAfresh leaves the present database first. MariaDB keeps the collation that it has read for
// as long as the name stays the same.
func (c *Conn) selectAfresh(ctx context.Context, db Database) error {
	if err := c.Select(ctx, NoDatabase()); err != nil {
		return err
	}
	return c.Select(ctx, db)
}

// Select makes db the default database. That costs a round trip unless c already has it. It keeps
// the transaction, locks and temporary tables. If the server refuses, c remains usable.
func (c *Conn) Select(ctx context.Context, db Database) error {
	if c.IsIn(db) {
		return nil
	}
	if c.database.Name == db.Name && c.database.ID != db.ID {
		return c.selectAfresh(ctx, db)
	}
	var err error
	if c.settings != nil && c.settings.NonUTF8Client {
		err = c.InitDBUTF8(ctx, db.Name)
	} else {
		err = c.InitDB(ctx, db.Name)
	}
	if err != nil {
		return fmt.Errorf("select database %s on %s: %w", db.Name, c.pool.Addr(), err)
	}
	c.database = db
	c.mayHaveLeft = false
	return nil
}
