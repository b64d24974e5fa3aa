package objects

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// This file chooses the accounts that write objects on the source of an import. The import's own
// account never becomes a definer there, because a user can replace a routine that an object calls
// with one that has SQL SECURITY INVOKER. See docs/design/import.md.

// Source is the source of an import for the duration of one request. It is safe for concurrent use.
type Source struct {
	Import *topov1.Import
	Topo   *topo.Topo
	// Holder opens the password of the import's account.
	Holder credentials.Login

	mu sync.Mutex
	// users is nil until it is needed. created has the names of the accounts that are complete.
	users   []*users.Account
	created map[string]bool
}

// grantsOf returns the name and the grants of the user as whom an object runs on the shards.
func (s *Source) grantsOf(ctx context.Context, database string, o *stored.Object) (string, grant.Set, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == nil {
		var err error
		if s.users, err = users.All(ctx, s.Topo); err != nil {
			return "", nil, err
		}
	}
	owner := users.Owner(database)
	ownerName := owner.User + "@" + owner.Host
	name := o.GetShardDefiner()
	if name == "" {
		name = ownerName
	}
	at := slices.IndexFunc(s.users, func(u *users.Account) bool { return u.Name.User+"@"+u.Name.Host == name })
	switch {
	case at >= 0:
		return name, s.users[at].Grants, nil
	case name == ownerName: // an owner is created only when an object on the shards needs it
		return name, grant.Set{{Database: database}: grant.DatabaseLevel}, nil
	}
	return "", nil, fmt.Errorf("write %s: its definer %s has been dropped; give it another one",
		stored.Describe(o), name)
}

// create creates an account, once for each request.
func (s *Source) create(ctx context.Context, a external.Account) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.created[a.Name] {
		return nil
	}
	login, err := external.Config(s.Import.GetSource(), s.Holder)
	if err == nil {
		err = a.Create(ctx, login)
	}
	if err != nil {
		return fmt.Errorf("create the account %s: %w", a.Name, err)
	}
	if s.created == nil {
		s.created = map[string]bool{}
	}
	s.created[a.Name] = true
	return nil
}

// writeFunc creates or alters an object in the session of a writer.
type writeFunc func(w *writer, o *stored.Object) error

// asDefiner calls write with o. On the source of an import it may pass a writer of another account,
// and a copy of o whose definer is a substitute account.
func (w *writer) asDefiner(ctx context.Context, o *stored.Object, write writeFunc) error {
	if w.Source == nil || stored.IsSequence(o) {
		return write(w, o)
	}
	// The source has none of the accounts of the shards.
	needsSubstitute := o.GetMayReplaceDefiner() && strings.HasPrefix(o.GetDefiner(), flavor.AccountPrefix)
	if !needsSubstitute {
		err := w.withOwnDefiner(ctx, o, write)
		if !o.GetMayReplaceDefiner() || !errno.Is(err, errno.PrivilegeNeeded) {
			return err
		}
	}
	// Enabling or disabling an event keeps its substitute, which may need the current password.
	if name, _, _ := strings.Cut(o.GetDefiner(), "@"); external.IsSubstitute(name) && o.GetKind() == stored.Event {
		return w.as(ctx, external.Account{Name: name}, func(substitute *writer) error { return write(substitute, o) })
	}
	user, grants, err := w.Source.grantsOf(ctx, w.Name, o)
	if err != nil {
		return err
	}
	if o.GetKind() == stored.Event {
		// A switch must be able to disable an event whose definer has lost this privilege.
		grants = grants.With(grant.Object{Database: w.Name}, grants.On(w.Name, "")|grant.Event)
	}
	return w.as(ctx, external.SubstituteFor(w.Source.Import, user, grants), func(substitute *writer) error {
		account, err := substitute.conn.Query(ctx, "SELECT CURRENT_USER()", 1)
		if err != nil {
			return err
		}
		return write(substitute, stored.Destination{From: w.Name, To: w.Name}.Translate(o, account.Text(0, 0)))
	})
}

// withOwnDefiner writes an object on a source without changing its definer.
func (w *writer) withOwnDefiner(ctx context.Context, o *stored.Object, write writeFunc) error {
	// The worker account cannot create views and routines; see external.WorkerAccount.
	hasWorkerAccount := w.Source.Import.GetSource().GetWorkerUser() != ""
	if !hasWorkerAccount || o.GetKind() == stored.Trigger || o.GetKind() == stored.Event {
		return write(w, o)
	}
	user, grants, err := w.Source.grantsOf(ctx, w.Name, o)
	if err != nil {
		return err
	}
	author := external.AuthorFor(w.Source.Import, w.Name, user, grants)
	return w.as(ctx, author, func(author *writer) error { return write(author, o) })
}

// as creates an account on the source, and calls f with a writer that has logged in to it.
func (w *writer) as(ctx context.Context, a external.Account, f func(*writer) error) error {
	if err := w.Source.create(ctx, a); err != nil {
		return err
	}
	other := w.Database
	other.DB = dba.Open(dba.Config{Dial: func(ctx context.Context) (*client.Conn, error) {
		return external.DialAs(ctx, w.Source.Import.GetSource(), w.Source.Holder, a.Name, client.Config{})
	}})
	defer other.DB.Close()
	return other.session(ctx, func(c *dba.Conn) error { return f(&writer{Database: other, conn: c, log: w.log}) })
}
