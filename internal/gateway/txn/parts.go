package txn

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// partsTimeout limits the time for saving all parts of a transaction. Agents delete a part that has
// had no record for redo.PartLifetime, so no record may be prepared near the end of that time.
const partsTimeout = redo.PartLifetime / 2

// saveParts saves the statements of the participants that have a Stream, and sets their manifests.
func saveParts(ctx context.Context, id string, participants []Participant) error {
	var large []*Participant
	for i := range participants {
		if participants[i].Stream != nil {
			large = append(large, &participants[i])
		}
	}
	if len(large) == 0 {
		return nil
	}
	began := hostpause.Read()
	// Saving one shard at a time needs memory for only one part, however many shards there are.
	data := make([]byte, redo.PartBytes)
	for _, p := range large {
		p.manifest = &redo.Manifest{Reserve: p.Reserve}
		header := redo.Record{TxnID: id, Participant: p.name(), Term: p.Term, ConnID: uint64(p.Conn.ConnectionID())}
		for {
			n, err := io.ReadFull(p.Stream, data)
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) { // the last part is shorter
				return prepareError(p, err)
			}
			// The part counts before it is sent, so that it is deleted even if the response is
			// lost.
			p.manifest.Sums = append(p.manifest.Sums, sha256.Sum256(data[:n]))
			if err := execBriefly(ctx, p, redo.InsertPart(&header, len(p.manifest.Sums), data[:n])); err != nil {
				return prepareError(p, err)
			}
			// A suspension of this host counts, and a clock that is set back gains no time.
			if now := hostpause.Read(); now.Now.Sub(began.Now)+now.PausedSince(began) > partsTimeout {
				return errcode.New(errcode.TxnRolledBack, "saving its statements took more than "+partsTimeout.String())
			}
		}
	}
	return nil
}

// deleteParts deletes the parts of a participant that has no record and will get none. After a
// failure, its agent deletes the rest.
func (c *Committer) deleteParts(ctx context.Context, id string, p *Participant) {
	if p.manifest == nil {
		return
	}
	for i := range p.manifest.Sums {
		if err := execBriefly(ctx, p, []byte(redo.DeletePart(id, i+1))); err != nil {
			c.log.Warn("cannot delete the parts of a redo record; leaving them to recovery", "txn", id,
				"shard", p.name(), "error", err)
			return
		}
	}
}

// execBriefly runs a statement on the server of p, outside its transaction.
func execBriefly(ctx context.Context, p *Participant, sql []byte) error {
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout/2)
	defer cancel()
	_, err := p.Conn.Pool().ExecOverflow(ctx, sql)
	return err
}
