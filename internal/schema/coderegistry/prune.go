package coderegistry

import (
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// keepAbsent is how long a record outlasts its object. A server drops a one-time event when it has
// queued its execution, which can then wait a day for a gateway.
const keepAbsent = 25 * time.Hour

// Pruner deletes the records of objects that no longer exist. It is not safe for concurrent use.
type Pruner struct {
	Topo *topo.Topo
	// Objects returns the stored objects of a database, and none if that does not exist.
	Objects func(ctx context.Context, database string) ([]*tabletv1.StoredObject, error)
	// Trash is how long the trash keeps a dropped object, which still needs its record.
	Trash time.Duration

	absences map[string]absence
}

// absence says since when all passes have found a record unchanged and without an object.
type absence struct {
	revision int64
	since    time.Time
}

// Prune makes one pass. It skips a database whose objects cannot be read, and returns those errors.
func (p *Pruner) Prune(ctx context.Context, now time.Time) error {
	records, _, err := p.Topo.List(ctx, topo.CodeRange)
	if err != nil {
		return err
	}
	byDatabase := map[string][]topo.KV{}
	for _, kv := range records {
		escaped, _, _ := strings.Cut(strings.TrimPrefix(kv.Key, topo.CodeRange), "/")
		database, _ := url.PathUnescape(escaped) // "" for a damaged key, which no object has
		byDatabase[database] = append(byDatabase[database], kv)
	}

	var errs []error
	earlier := p.absences
	p.absences = map[string]absence{}
	for database, records := range byDatabase {
		objects, err := p.Objects(ctx, database)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		exists := map[string]bool{}
		for _, o := range objects {
			exists[keyOf(database, o.GetKind(), o.GetName())] = true
		}
		for _, kv := range records {
			if exists[kv.Key] {
				continue
			}
			a := earlier[kv.Key]
			if a.revision != kv.ModRevision {
				a = absence{kv.ModRevision, now}
			}
			p.absences[kv.Key] = a
			if now.Sub(a.since) >= keepAbsent+p.Trash {
				errs = append(errs, p.delete(ctx, kv))
			}
		}
	}
	return errors.Join(errs...)
}

// delete leaves a record that a statement has written meanwhile.
func (p *Pruner) delete(ctx context.Context, kv topo.KV) error {
	isUnchanged := []topo.Cmp{{Key: kv.Key, Revision: kv.ModRevision}}
	deletions := []topo.Op{{Key: kv.Key, Delete: true}, {Key: runsKey(kv.Key), Delete: true}}
	_, err := p.Topo.Txn(ctx, isUnchanged, deletions)
	if errors.Is(err, topo.ErrConflict) {
		return nil
	}
	return err
}
