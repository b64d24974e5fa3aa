package soak

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// clockMargin covers the rounding of commit times in the binlog.
const clockMargin = time.Second

// RestoreAnyTime restores the whole cluster to a random time.
func (operations) RestoreAnyTime() operation {
	return operation{lane: "backups", run: func(s *soak) {
		s.restore(func() span { return span{s.firstRestoreTime, time.Now()} })
	}}
}

// RestoreIntoChange restores the whole cluster to the end of a cutover or a similar moment.
func (operations) RestoreIntoChange() operation {
	return operation{lane: "backups", run: func(s *soak) {
		s.restore(func() span {
			s.mu.Lock()
			moments := slices.Clone(s.moments)
			s.mu.Unlock()
			// In a first round, all may follow a fault, and no more come until this operation ends.
			moments = slices.DeleteFunc(moments, func(m span) bool { return s.isAvoided(m.to) })
			if len(moments) == 0 {
				return span{s.firstRestoreTime, time.Now()}
			}
			// A command verifies and waits first, and changes the cluster last.
			end := pick(s.rng, moments...).to
			return span{end.Add(-3 * time.Second), end}
		})
	}}
}

// restore starts a second cluster from the backups, at a time within a period that choose returns.
// It checks the clients' rows and that nothing of an unfinished workflow is left.
func (s *soak) restore(choose func() span) {
	var target time.Time
	s.insist(func() error {
		period := choose()
		if !period.to.After(period.from) {
			return errors.New("the cluster is too new")
		}
		target = period.from.Add(between(s.rng, 0, period.to.Sub(period.from)))
		return s.restorable(target)
	})
	s.logf("restoring to %s", target.Format(time.StampMilli))
	// The restored servers get a new keyring directory, because a backup must bring its own keys.
	config := ""
	if option := keyringOption(s.t); option != "" {
		config = fmt.Sprintf("server_options: [%q]\n", option)
	}
	c := cluster.Start(s.t, cluster.Options{Flavor: s.Flavor, Config: config, Args: []string{
		"--restore-from", "file://" + s.backupDir, "--backup-key-file", s.backupKey, "--replicas", "0",
		"--to-time", target.UTC().Format(time.RFC3339Nano),
	}})
	restored := &soak{Cluster: c, shared: s.shared, t: s.t, rng: s.rng, faults: s.faults}
	res := new(controlv1.ListWorkflowsResponse)
	restored.read(res, "workflow list --all --kind restore")
	id := res.GetWorkflows()[0].GetId()
	s.t.Log(restored.run("workflow show " + id))
	shown := new(controlv1.GetWorkflowResponse)
	restored.read(shown, "workflow show "+id)
	point, ok := workflow.Facts(shown.GetWorkflow().GetFacts()).Time(backups.FactPoint)
	if !ok || point.After(target) {
		s.t.Fatalf("the restore point is %s (known: %t)", point, ok)
	}
	s.logf("the restore point is %.1f s earlier", target.Sub(point).Seconds())
	if s.isAvoided(point) {
		return
	}
	for _, client := range s.clients {
		if client.checkRestored != nil {
			client.checkRestored(restored, point, target.Add(clockMargin))
		}
	}
	restored.checkCopyOfAccounts(point)
	checks{}.Schema(restored)
	restored.checkDatabases(true)
	checks{}.StoredRows(restored)
	checks{}.Workflows(restored)
	checks{}.Encryption(restored)
	// A move that had switched traffic keeps its rules, which must lead to the table that served.
	for _, target := range restored.ruleTargets() {
		keyspace, _, _ := strings.Cut(target, ".")
		for _, shard := range restored.serving(keyspace) {
			if _, err := restored.queryTablet(shard.GetPrimary(), "SELECT COUNT(*) FROM "+target); err != nil {
				s.t.Errorf("a routing rule leads to %s: %v", target, err)
			}
		}
	}
}

// restorable returns an error unless every keyspace lists a time as restorable.
func (s *soak) restorable(at time.Time) error {
	if s.isAvoided(at) {
		return errors.New("the time is in a period to avoid")
	}
	res := new(controlv1.ListBackupsResponse)
	s.read(res, "backup list")
	for _, k := range res.GetKeyspaces() {
		if !slices.ContainsFunc(k.GetRestorable(), func(r *controlv1.TimeRange) bool {
			return at.After(r.GetFrom().AsTime()) && at.Before(r.GetTo().AsTime())
		}) {
			return fmt.Errorf("%s is not restorable to %s", k.GetKeyspace(), at.Format(time.StampMilli))
		}
	}
	return nil
}

func (s *soak) isAvoided(at time.Time) bool {
	// Changes of the vschema reach the archive a little late.
	const margin = 3 * time.Second
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.avoided, func(p *span) bool {
		return at.After(p.from.Add(-margin)) && at.Before(p.to.Add(margin))
	})
}

// RestoreTable restores the accounts beside the live ones.
func (operations) RestoreTable() operation {
	return operation{lane: "restore", claims: ddl.and(claim.Restores), run: func(s *soak) {
		const drop = "DROP TABLE IF EXISTS account_old"
		s.bankVSchema.Lock()
		defer s.bankVSchema.Unlock()
		defer s.noteCopyOfAccounts()()
		s.insist(func() error {
			// The command of an earlier attempt may have failed while its workflow went on.
			res := new(controlv1.ListWorkflowsResponse)
			s.read(res, "workflow list --kind "+backups.KindRestoreTable)
			for _, w := range res.GetWorkflows() {
				s.settled(w.GetId())
			}
			s.execute(bank.Keyspace, drop)
			_, err := s.try("backup restore --wait " + bank.Keyspace + " --table account --into-table account_old")
			return err
		})
		want := []string{fmt.Sprint(bank.TotalBalance)}
		got := s.rows(s.gateways[0], "SELECT SUM(balance) FROM "+bank.Keyspace+".account_old")
		if !slices.Equal(got, want) {
			s.t.Fatalf("the restored accounts have the sum %v, want %v", got, want)
		}
		s.execute(bank.Keyspace, drop)
	}}
}

// noteCopyOfAccounts records that the table of RestoreTable may exist from now until end is called.
func (s *soak) noteCopyOfAccounts() (end func()) {
	period := &span{time.Now(), time.Now().Add(24 * time.Hour)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.copiesOfAccounts = append(s.copiesOfAccounts, period)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		period.to = time.Now()
	}
}

// checkCopyOfAccounts checks a cluster that was restored to a point at which the table of
// RestoreTable may have existed. The table must be absent or whole, and is then dropped.
func (s *soak) checkCopyOfAccounts(point time.Time) {
	s.mu.Lock()
	mayExist := slices.ContainsFunc(s.copiesOfAccounts, func(p *span) bool {
		return point.After(p.from) && point.Before(p.to)
	})
	s.mu.Unlock()
	db := s.DB(bank.Keyspace)
	if !mayExist || !slices.Contains(s.rows(db, "SHOW TABLES"), "account_old") {
		return
	}
	want := []string{fmt.Sprint(bank.TotalBalance)}
	if got := s.rows(db, "SELECT SUM(balance) FROM account_old"); !slices.Equal(got, want) {
		s.t.Fatalf("the copy of the accounts has the sum %v, want %v", got, want)
	}
	if _, err := db.ExecContext(s.t.Context(), "DROP TABLE account_old"); err != nil {
		s.t.Fatal(err)
	}
}
