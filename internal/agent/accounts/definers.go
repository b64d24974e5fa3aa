package accounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/move/objectdef"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Object is a view, routine, trigger or event.
type Object struct {
	Kind, Name, Definer string
	// Database is the name that clients use.
	Database  string
	table     string // of a trigger
	dbName    string
	qualifier string // "DATABASE." unless it is in the keyspace's first database
}

func (o Object) String() string { return o.Kind + " " + o.qualifier + o.Name + " (" + o.Definer + ")" }

// ForeignDefiners lists the objects whose definer is not a user. It omits the triggers that
// workflows create with the stream account. An empty database stands for all of the keyspace's on
// the server.
func ForeignDefiners(
	ctx context.Context, db *dba.DB, d *Desired, keyspace, database, stream string,
) (out []Object, _ error) {
	known := map[string]bool{}
	for _, rec := range d.Users {
		for _, user := range users.Accounts(rec) {
			known[privilege.AccountName(user.Name, keyspace)+"@%"] = true
		}
	}
	qualifiers := map[string]string{d.Databases[keyspace]: ""} // by name on the server
	for _, other := range d.Others {
		qualifiers[other.DBName] = other.Name + "."
	}
	// With one name in the condition, MariaDB reads only that directory.
	condition := " IS NOT NULL"
	if database != "" || len(d.Others) == 0 {
		dbName := d.dbName(cmp.Or(database, keyspace))
		condition = " = " + value.String(dbName)
		maps.DeleteFunc(qualifiers, func(name, _ string) bool { return name != dbName })
	}
	for _, query := range []string{
		// This includes SQL SECURITY INVOKER, which ALTER changes without changing the definer.
		"ROUTINE_TYPE, ROUTINE_NAME, DEFINER, ROUTINE_SCHEMA, '' FROM information_schema.ROUTINES " +
			"WHERE ROUTINE_SCHEMA",
		"'VIEW', TABLE_NAME, DEFINER, TABLE_SCHEMA, '' FROM information_schema.VIEWS " +
			"WHERE SECURITY_TYPE = 'DEFINER' AND TABLE_SCHEMA",
		"'EVENT', EVENT_NAME, DEFINER, EVENT_SCHEMA, '' FROM information_schema.EVENTS WHERE EVENT_SCHEMA",
		"'TRIGGER', TRIGGER_NAME, DEFINER, EVENT_OBJECT_SCHEMA, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS " +
			"WHERE DEFINER <> " + value.String(stream+"@%") + " AND NOT " +
			flavor.HasPrefixSQL("TRIGGER_NAME", flavor.Sidecar) + " AND EVENT_OBJECT_SCHEMA",
	} {
		err := db.EachRow(ctx, "SELECT "+query+condition, func(f []string) {
			qualifier, isManaged := qualifiers[f[3]]
			if isManaged && !known[f[2]] {
				out = append(out, Object{
					Kind: f[0], Name: f[1], Definer: f[2], dbName: f[3], table: f[4], qualifier: qualifier,
					Database: cmp.Or(strings.TrimSuffix(qualifier, "."), keyspace),
				})
			}
		})
		if err != nil {
			return nil, fmt.Errorf("list definers: %w", err)
		}
	}
	return out, nil
}

// reassignTimeout bounds the replacement of one object, which a caller cannot cancel.
const reassignTimeout = time.Minute

// Reassign gives an object another definer, which has the form USER@HOST, through the binlog. It
// logs a definition before it drops the object, and restores the object if it cannot replace it.
func Reassign(ctx context.Context, db *dba.DB, fl *flavor.Flavor, o Object, definer string, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reassignTimeout)
	defer cancel()
	return db.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, "USE "+value.Ident(o.dbName), "SET lock_wait_timeout = 10, sql_mode = ''"); err != nil {
			return err
		}
		names, err := []string{o.Name}, error(nil)
		if o.Kind == "TRIGGER" {
			if names, err = lockTriggers(ctx, c, o); err != nil {
				return err
			}
		}
		// A refusal after the first of several triggers would change their order.
		for _, name := range names {
			if err := checkCharsets(ctx, c, o.Kind, name); err != nil {
				return fmt.Errorf("reassign %s: %w", o, err)
			}
		}
		for _, name := range names {
			definerSQL := ""
			if name == o.Name {
				definerSQL = stored.DefinerSQL(definer)
			}
			if err := recreate(ctx, c, fl, o.Kind, name, definerSQL, log); err != nil {
				return fmt.Errorf("reassign %s: %w", o, err)
			}
		}
		return nil
	})
}

// lockTriggers locks a trigger's table, so that no write misses it. It returns the trigger and
// those that fire after it, which must be recreated too to keep their order.
func lockTriggers(ctx context.Context, c *dba.Conn, o Object) (names []string, _ error) {
	triggers := "(SELECT TRIGGER_NAME n, ACTION_ORDER o, ACTION_TIMING t, EVENT_MANIPULATION e FROM " +
		"information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = DATABASE() AND EVENT_OBJECT_TABLE = " +
		value.String(o.table) + ")"
	r, err := c.Query(ctx, "SELECT b.n FROM "+triggers+" a JOIN "+triggers+" b USING (t, e) WHERE a.n = "+
		value.String(o.Name)+" AND b.o >= a.o ORDER BY b.o", dba.MaxRows)
	if err != nil {
		return nil, err
	}
	for i := range r.Rows {
		names = append(names, r.Text(i, 0))
	}
	return names, c.Exec(ctx, "LOCK TABLES "+value.Ident(o.table)+" WRITE")
}

// checkCharsets returns an error if recreate would change the names or the comment of an object.
func checkCharsets(ctx context.Context, c *dba.Conn, kind, name string) error {
	if kind == stored.Event { // recreate alters it, and does not run its definition
		return nil
	}
	if err := c.Exec(ctx, showCreateSettings); err != nil {
		return err
	}
	o := &stored.Object{Kind: &kind, Name: &name}
	if err := objectdef.Describe(ctx, c.Client(), o); err != nil || !stored.MixesCharsets(o) {
		return err
	}
	return fmt.Errorf("cannot create %s again, because %s; %s",
		stored.Describe(o), ddl.MixedCharsetsProblem, ddl.MixedCharsetsFix)
}

// showCreateSettings make a session print definitions without converting them.
const showCreateSettings = "SET NAMES utf8mb4, sql_mode = '', character_set_results = binary"

// recreate replaces an object under the settings that it was created with. It keeps its definer if
// definerSQL is empty.
func recreate(
	ctx context.Context, c *dba.Conn, fl *flavor.Flavor, kind, name, definerSQL string, log *slog.Logger,
) error {
	object := kind + " " + value.Ident(name)
	if err := c.Exec(ctx, showCreateSettings); err != nil {
		return err
	}
	r, err := c.Query(ctx, "SHOW CREATE "+object, 1)
	if err != nil || len(r.Rows) == 0 {
		return err
	}
	row := r.Map(0)
	original := cmp.Or(row["Create View"], r.Text(0, 2))
	settings := "SET sql_mode = " + value.String(row["sql_mode"]) + ", character_set_client = " +
		value.String(row["character_set_client"]) + ", collation_connection = " +
		value.String(row["collation_connection"])
	if kind == "EVENT" { // ALTER EVENT needs a clause, and takes the character set from the session
		r, err = c.Query(ctx, "SELECT CAST(CONVERT(CONCAT("+value.String("ALTER DEFINER = "+definerSQL+" "+object)+
			", ' ON COMPLETION ', ON_COMPLETION) USING "+value.String(row["character_set_client"])+") AS BINARY) FROM "+
			"information_schema.EVENTS WHERE EVENT_SCHEMA = DATABASE() AND EVENT_NAME = "+value.String(name), 1)
		if err != nil {
			return err
		}
		return c.Exec(ctx, settings, r.Text(0, 0))
	}
	create := original
	if d, ok := privilege.FindDefiner([]byte(original), parse.Mode{MariaDB: fl.IsMariaDB()}); !ok {
		return errors.New("its definition has no DEFINER clause; recreate it with pelorus schema apply")
	} else if definerSQL != "" {
		create = string(d.Replace([]byte(original), definerSQL))
	}
	if kind == "VIEW" || fl.IsMariaDB() && kind != "TRIGGER" {
		return c.Exec(ctx, settings, "CREATE OR REPLACE"+create[len("CREATE"):])
	}
	log.Info("definition_saved", "object", object, "settings", settings, "sql", original)
	if err := c.Exec(ctx, settings, "SET character_set_client = utf8mb4", "DROP "+object); err != nil {
		return err
	}
	if err := c.Exec(ctx, settings, create); err != nil {
		return errors.Join(err, c.Exec(ctx, original))
	}
	return nil
}
