package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/objectdef"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

const (
	// statementTimeout limits a statement. A canceled request still waits for it, because the
	// server would finish it after a later request.
	statementTimeout = 30 * time.Second
	// databaseTimeout limits a change of the database itself, which may delete large files.
	databaseTimeout = 10 * time.Minute
	// maxTriggerSessions is the number of sessions that create triggers, during which a cutover
	// holds back writes. Concurrent DDL statements share disk flushes.
	maxTriggerSessions = 4
)

// Apply makes the changes of a request and of its others. It is idempotent. It logs each trigger
// that it drops. d is the database of a request that names none.
func (d Database) Apply(ctx context.Context, req *tabletv1.ApplyObjectsRequest, log *slog.Logger) error {
	pending := append([]*tabletv1.ApplyObjectsRequest{req}, req.GetOthers()...)
	// A view can use one in a database that comes later, so the rejected ones are tried again for
	// as long as that creates any.
	for previous := math.MaxInt; ; {
		var again []*tabletv1.ApplyObjectsRequest
		var rejected []error
		for _, r := range pending {
			one := d
			one.Name = cmp.Or(r.GetDatabase(), d.Name)
			views, err := one.applyOne(ctx, r, log)
			if err != nil {
				return err
			}
			if len(views) > 0 {
				again = append(again, r)
				rejected = append(rejected, views...)
			}
		}
		if len(rejected) == 0 || len(rejected) >= previous {
			return cmp.Or(rejected...)
		}
		pending = again
		previous = len(rejected)
	}
}

// applyOne is Apply without the others. rejectedViews has the error of each view that the server
// did not create.
func (d Database) applyOne(
	ctx context.Context, req *tabletv1.ApplyObjectsRequest, log *slog.Logger,
) (rejectedViews []error, _ error) {
	if err := d.changeDatabase(ctx, req, log); err != nil {
		return nil, err
	}
	if len(req.GetCreate())+len(req.GetDrop())+len(req.GetEventStatus())+len(req.GetTriggerTables()) == 0 {
		return nil, nil
	}
	err := d.session(ctx, func(c *dba.Conn) (err error) {
		w := &writer{Database: d, conn: c, log: log}
		var triggers, others []*stored.Object
		for _, o := range req.GetCreate() {
			if o.GetKind() == stored.Trigger {
				triggers = append(triggers, o)
			} else {
				others = append(others, o)
			}
		}
		if len(others)+len(req.GetDrop())+len(req.GetEventStatus()) > 0 {
			kinds := []string{stored.Function, stored.View, stored.Event}
			// To list the sequences, MariaDB reads the definition of every table.
			if slices.ContainsFunc(slices.Concat(others, req.GetDrop()), stored.IsSequence) {
				kinds = append(kinds, stored.Sequence)
			}
			list, err := objectdef.List(ctx, c.Client(), d.Name, kinds...)
			if err != nil {
				return err
			}
			w.existing = stored.Index(list)
		}
		defer func() { err = errors.Join(err, w.restoreCollation(ctx)) }()
		for _, step := range []struct {
			list []*stored.Object
			do   func(context.Context, *stored.Object) error
		}{{req.GetDrop(), w.drop}, {others, w.replace}, {req.GetEventStatus(), w.setStatus}} {
			for _, o := range step.list {
				err := step.do(ctx, o)
				if o.GetKind() == stored.View && errno.Of(err) != 0 {
					rejectedViews = append(rejectedViews, err)
				} else if err != nil {
					return err
				}
			}
		}
		if len(req.GetTriggerTables()) == 0 {
			return nil
		}
		return w.setTriggers(ctx, req.GetTriggerTables(), triggers)
	})
	return rejectedViews, err
}

// changeDatabase drops, creates or alters the database itself.
func (d Database) changeDatabase(ctx context.Context, req *tabletv1.ApplyObjectsRequest, log *slog.Logger) error {
	name := value.Ident(d.Name)
	var statements []string
	if req.GetDropDatabase() {
		log.Info("database_copy_dropped", "database", d.Name)
		// The tables of another database may refer to this one.
		statements = append(statements, "SET foreign_key_checks = 0", "DROP DATABASE IF EXISTS "+name)
	}
	if req.CreateDatabase != nil {
		statements = append(statements, "CREATE DATABASE IF NOT EXISTS "+name+" "+req.GetCreateDatabase())
	}
	if req.Collation != nil {
		statements = append(statements, "ALTER DATABASE "+name+" COLLATE "+value.String(req.GetCollation()))
	}
	if len(statements) == 0 {
		return nil
	}
	return d.DB.Session(ctx, func(c *dba.Conn) error {
		if d.IsHidden {
			ddlnote.Hide(c.Client())
		}
		if err := c.Exec(ctx, objectdef.SessionSQL); err != nil {
			return err
		}
		// As with statementTimeout, the statements must end before a later request starts.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseTimeout)
		defer cancel()
		return c.Exec(ctx, statements...)
	})
}

// writer changes objects in one session.
type writer struct {
	Database
	conn     *dba.Conn
	log      *slog.Logger
	existing map[stored.ID]*stored.Object
	// ownCollation is the database's default collation, once it has been read. collation is the
	// present one.
	ownCollation, collation string
}

// exec runs statements unless ctx is done. See statementTimeout.
func (w *writer) exec(ctx context.Context, statements ...string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), statementTimeout)
	defer cancel()
	return w.conn.Exec(ctx, statements...)
}

func (w *writer) drop(ctx context.Context, o *stored.Object) error {
	if w.existing[stored.IDOf(o)] == nil {
		return nil
	}
	delete(w.existing, stored.IDOf(o))
	return w.exec(ctx, "DROP "+o.GetKind()+" IF EXISTS "+value.Ident(o.GetName()))
}

// replace creates an object other than a trigger, unless it exists with the same definition.
func (w *writer) replace(ctx context.Context, o *stored.Object) error {
	if old := w.existing[stored.IDOf(o)]; old != nil {
		if err := objectdef.Describe(ctx, w.conn.Client(), old); err != nil || stored.Equal(old, o) {
			return err
		}
		// Replicas may be serving reads of a view, and an insert opens the sequences of its table.
		if o.GetKind() == stored.View || stored.IsSequence(o) {
			return w.asDefiner(ctx, o, func(w *writer, o *stored.Object) error {
				rest, isCreate := strings.CutPrefix(string(o.GetSql()), "CREATE ")
				if !isCreate {
					return fmt.Errorf("replace %s: its definition does not begin with CREATE", stored.Describe(o))
				}
				return w.run(ctx, o, "CREATE OR REPLACE "+rest)
			})
		}
	}
	if err := errors.Join(w.useCollation(ctx, o.GetDatabaseCollation()), w.drop(ctx, o)); err != nil {
		return err
	}
	return w.create(ctx, o)
}

func (w *writer) create(ctx context.Context, o *stored.Object) error {
	if stored.MixesCharsets(o) {
		return errcode.Refused("cannot create %s, because %s; %s",
			stored.Describe(o), ddl.MixedCharsetsProblem, ddl.MixedCharsetsFix)
	}
	return w.asDefiner(ctx, o, func(w *writer, o *stored.Object) error {
		sql, err := w.definitionOf(o)
		if err != nil {
			return err
		}
		return w.run(ctx, o, string(sql))
	})
}

// run runs a statement under the settings of an object. It leaves out a collation that only the
// other flavor has.
func (w *writer) run(ctx context.Context, o *stored.Object, sql string) error {
	if err := routineddl.Check([]byte(sql), ddl.ModeOf(o.GetSqlMode(), w.conn.Version())); err != nil {
		return fmt.Errorf("create %s: %w", stored.Describe(o), err)
	}
	settings := "SET sql_mode = " + value.String(o.GetSqlMode())
	if zone := o.GetTimeZone(); zone != "" {
		settings += ", time_zone = " + value.String(zone)
	}
	err := w.exec(ctx, "SET collation_connection = "+value.String(o.GetCollationConnection()))
	if err == nil || isUnknownCollation(err) {
		err = w.exec(ctx, settings+", character_set_client = "+value.String(o.GetCharacterSetClient()), sql)
	}
	// The session is also used after a view was rejected.
	resetErr := w.exec(ctx, objectdef.SessionSQL)
	if err == nil {
		err = resetErr
	}
	if err != nil {
		return fmt.Errorf("create %s: %w", stored.Describe(o), err)
	}
	return nil
}

func isUnknownCollation(err error) bool {
	return errno.Is(err, errno.UnknownCollation) || errno.Is(err, errno.UnknownCharset)
}

// useCollation changes the default collation of the database until restoreCollation. The variables
// and parameters of stored code keep the one that the database has when the code is created.
func (w *writer) useCollation(ctx context.Context, name string) error {
	if name == "" {
		return nil
	}
	if w.ownCollation == "" {
		r, err := w.conn.Query(ctx, "SELECT @@collation_database", 1)
		if err != nil {
			return err
		}
		w.ownCollation, w.collation = r.Text(0, 0), r.Text(0, 0)
	}
	if name == w.collation {
		return nil
	}
	err := w.exec(ctx, "ALTER DATABASE "+value.Ident(w.Name)+" COLLATE "+value.String(name))
	if isUnknownCollation(err) && name != w.ownCollation {
		return w.useCollation(ctx, w.ownCollation)
	}
	if err == nil {
		w.collation = name
	}
	return err
}

func (w *writer) restoreCollation(ctx context.Context) error {
	if w.collation == w.ownCollation {
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	return errors.Join(w.exec(ctx, objectdef.SessionSQL), w.useCollation(ctx, w.ownCollation))
}

// setStatus enables or disables an event, if it exists.
func (w *writer) setStatus(ctx context.Context, want *stored.Object) error {
	o := w.existing[stored.IDOf(want)]
	if o == nil || o.Enabled != nil && o.GetEnabled() == want.GetEnabled() {
		return nil
	}
	// A one-time event may be gone.
	if err := objectdef.Describe(ctx, w.conn.Client(), o); err != nil || o.Problem != nil {
		return err
	}
	// The check of the source has required the privilege to name this definer, or the operator's
	// consent to replace it.
	o.MayReplaceDefiner = new(true)
	o.ShardDefiner = want.ShardDefiner
	if err := w.useCollation(ctx, o.GetDatabaseCollation()); err != nil {
		return err
	}
	return w.asDefiner(ctx, o, func(w *writer, o *stored.Object) error {
		return w.alterEvent(ctx, o, map[bool]string{true: "ENABLE", false: "DISABLE"}[want.GetEnabled()])
	})
}

// alterEvent runs ALTER EVENT with a clause in the event's character set. That statement overwrites
// the definer and the settings with those of the session, so it supplies the event's own.
func (w *writer) alterEvent(ctx context.Context, o *stored.Object, clause string) error {
	head := "ALTER DEFINER = " + stored.DefinerSQL(o.GetDefiner()) + " EVENT " + value.Ident(o.GetName())
	encoded, err := w.conn.Query(ctx, "SELECT CAST(CONVERT("+value.String(head)+" USING "+
		value.String(o.GetCharacterSetClient())+") AS BINARY)", 1)
	if err != nil {
		return err
	}
	return w.run(ctx, o, encoded.Text(0, 0)+" "+clause)
}

// setTriggers replaces the triggers of tables that no application is writing.
func (w *writer) setTriggers(ctx context.Context, tables []string, want []*stored.Object) error {
	have, err := objectdef.List(ctx, w.conn.Client(), w.Name, stored.Trigger)
	if err != nil {
		return err
	}
	for _, o := range have {
		if !slices.Contains(tables, o.GetTable()) {
			continue
		}
		if err := objectdef.Describe(ctx, w.conn.Client(), o); err != nil {
			return err
		}
		if w.KeepsInertTriggers && stored.IsInert(o) {
			want = slices.DeleteFunc(want, func(other *stored.Object) bool { return other.GetName() == o.GetName() })
			continue
		}
		w.log.Info("definition_saved", "object", stored.Describe(o), "sql_mode", o.GetSqlMode(), "sql",
			string(o.GetSql()))
		if err := w.exec(ctx, "DROP TRIGGER IF EXISTS "+value.Ident(o.GetName())); err != nil {
			return err
		}
	}
	for len(want) > 0 { // in runs with the same collation, which keeps their order
		n := 1
		for n < len(want) && want[n].GetDatabaseCollation() == want[0].GetDatabaseCollation() {
			n++
		}
		if err := w.useCollation(ctx, want[0].GetDatabaseCollation()); err != nil {
			return err
		}
		if err := w.createTriggers(ctx, tables, want[:n]); err != nil {
			return err
		}
		want = want[n:]
	}
	return nil
}

// createTriggers creates triggers concurrently, but those of one table in order.
func (w *writer) createTriggers(ctx context.Context, tables []string, list []*stored.Object) error {
	shares := map[int][]*stored.Object{}
	for _, o := range list {
		at := slices.Index(tables, o.GetTable()) % maxTriggerSessions
		shares[at] = append(shares[at], o)
	}
	return fanout.Earliest(len(shares), slices.Collect(maps.Values(shares)), func(_ int, share []*stored.Object) error {
		return w.session(ctx, func(c *dba.Conn) (err error) {
			for i := 0; err == nil && i < len(share); i++ {
				err = (&writer{Database: w.Database, conn: c}).create(ctx, share[i])
			}
			return err
		})
	})
}
