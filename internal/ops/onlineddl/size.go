package onlineddl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// checkCopySize notes the estimate for copying the table. It returns a *sizing.ShortageError if the
// copy does not fit.
func (j *job) checkCopySize(ctx context.Context, w *run.Work, c shadow.Change) error {
	statement, err := checkSpec(j.spec)
	if err != nil {
		return permanent(err)
	}
	sizes := make([]estimate.Size, len(c.GetShards()))
	if err := forEach(c.GetShards(), func(i int, shard string) error {
		p, err := j.Primary(ctx, c.GetKeyspace(), shard)
		if err != nil {
			return err
		}
		tables, err := j.Sizer().Tables(ctx, p, c.GetDatabase(), c.GetTable())
		sizes[i] = tables[c.GetTable()]
		return err
	}); err != nil {
		return err
	}
	added, global := countNewIndexes(statement)
	work := new(estimate.Work)
	var all []estimate.Shard
	holders := 0
	for i, size := range sizes {
		all = append(all, estimate.Shard{Keyspace: c.GetKeyspace(), Name: c.GetShards()[i]})
		size.Indexes += added * size.Rows * estimate.NewIndexBytes
		work.AddRebuild(all[i], size)
		if size.Rows > 0 {
			holders++
		}
	}
	if holders > 1 {
		work.AddEntries(all, global*work.Rows)
	}
	return j.Sizer().Check(ctx, w, c.GetKeyspace(), work)
}

// previewCopy is checkCopySize for a dry run, which cannot try whether the change is instant.
func (j *job) previewCopy(ctx context.Context, w *run.Work) error {
	c, err := j.plan(ctx)
	if err != nil {
		return err
	}
	err = j.checkCopySize(ctx, w, c)
	if !prefersInstant(j.spec) {
		return sizing.Refused(err)
	}
	w.Note(c.GetTable(), "these figures apply unless the servers can make the change instantly")
	if shortage, ok := errors.AsType[*sizing.ShortageError](err); ok {
		w.Warn("a copy would be refused: " + shortage.Error())
		return nil
	}
	return err
}

// countNewIndexes returns how many indexes a statement adds, and how many of them may be global.
func countNewIndexes(statement *ddl.Alter) (added, global uint64) {
	declaresGlobal := ddl.DeclaresGlobal(statement.Stmt)
	for _, e := range statement.Stmt.Elements() {
		if index, isIndex := e.(*parse.IndexDef); isIndex {
			added++
			if index.Unique() || declaresGlobal {
				global++
			}
		}
	}
	return added, global
}

// previewTimeout limits Preview, because a script can have thousands of statements.
const previewTimeout = 10 * time.Second

// Preview returns the estimates for the statements of a script that may become migrations. It
// judges each against the present schema, and so has none for a table that the script creates.
func (s *Service) Preview(ctx context.Context, database string, statements []string) (estimates, warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	for i, sql := range statements {
		spec := &migrationv1.Spec{Keyspace: &database, Sql: &sql, Plain: new(true)}
		statement, err := checkSpec(spec)
		if err != nil {
			continue
		}
		label := fmt.Sprintf("statement %d", i+1)
		if !statement.Moves {
			label += ", if it copies the table"
		}
		_, steps, err := s.create(ctx, &controlv1.CreateMigrationRequest{Spec: spec, DryRun: new(true)})
		before := len(estimates)
		for _, step := range steps {
			for _, part := range step.GetParts() {
				switch target := part.GetTarget(); target {
				case estimate.TopicRows, estimate.TopicDisk, estimate.TopicTime:
					estimates = append(estimates, label+": "+target+": "+part.GetDetail())
				case workflow.WarningTarget:
					warnings = append(warnings, part.GetDetail())
				}
			}
		}
		if wasMeasured := len(estimates) > before; wasMeasured && err != nil {
			warnings = append(warnings, label+": "+err.Error())
		} else if err != nil {
			estimates = append(estimates, label+": no estimate: "+prose.OneLine(err.Error()))
		}
	}
	return estimates, warnings
}
