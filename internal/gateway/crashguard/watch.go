package crashguard

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Statement is a client's statement. Its slices must stay valid until Watch.End or Watch.Detach.
type Statement struct {
	blame.Subject
	Text   string // normalized
	SQL    []byte
	Mode   parse.Mode
	Params []wire.Param // of a prepared statement
}

// Watch follows the statements of one session. It is safe for concurrent use. It allocates only for
// a subject that has strikes.
type Watch struct {
	// Guard must be set before the first use. If it is nil, the Watch allows everything.
	Guard *Guard

	mu sync.Mutex
	execution
}

type execution struct {
	isActive  bool
	statement Statement
	began     time.Time
	values    uint64 // 0 until it is needed
	history   blame.History
	refusal   error // set once the history forbids another attempt
}

// Begin starts to follow a statement, in place of any other. It returns errcode.CrashBlocked if the
// statement must not run.
func (w *Watch) Begin(s Statement) error {
	if w.Guard == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.execution = execution{isActive: true, statement: s, began: time.Now()}
	return w.check()
}

// SetText replaces the text under which strikes and logs show the running statement.
func (w *Watch) SetText(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.statement.Text = text
}

// Detach must be called before the buffer that has the statement's text is reused.
func (w *Watch) Detach() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isActive {
		w.hashValues()
		w.statement.SQL = nil
	}
}

// End stops following the statement, if there is one.
func (w *Watch) End(succeeded bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// A statement can succeed without a server that has crashed under it, which proves nothing.
	if w.isActive && succeeded && w.refusal == nil {
		w.Guard.successes.add(&w.statement)
		if r := w.Guard.view.Load().subjects[w.statement.Subject]; r != nil {
			r.succeeded.Store(new(time.Now()))
			w.acquit(r)
		}
	}
	w.execution = execution{}
}

// Acquit withdraws the strikes against preparing a statement, which has just succeeded. Unlike End,
// it does not make the digest familiar.
func (w *Watch) Acquit() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isActive {
		return
	}
	if r := w.Guard.view.Load().subjects[w.statement.Subject]; r != nil {
		w.acquit(r)
	}
}

func (w *Watch) acquit(r *record) {
	if strikes := r.byValues[w.hashValues()]; strikes != nil {
		w.Guard.withdraw(strikes)
	}
}

// Check returns the client's error if the statement must not be sent to a server any more. That is
// errcode.CrashSuspected or errcode.CrashBlocked, and it lasts until the statement ends.
func (w *Watch) Check() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.check()
}

func (w *Watch) check() error {
	if !w.isActive {
		return nil
	}
	r := w.Guard.view.Load().subjects[w.statement.Subject]
	if r == nil || errcode.Has(w.refusal, errcode.CrashBlocked) {
		return w.refusal
	}
	for _, b := range r.blocks {
		if b.isInForce() && (b.Values == 0 || b.Values == w.hashValues()) {
			w.refusal = b.reject()
			break
		}
	}
	return w.refusal
}

// IsRefusal reports whether err is from Begin or Check.
func IsRefusal(err error) bool {
	return errcode.Has(err, errcode.CrashSuspected) || errcode.Has(err, errcode.CrashBlocked)
}

// NoteSilence records that a server has stopped responding under the statement.
func (w *Watch) NoteSilence(l blame.Loss) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isActive {
		w.history.Silences = append(w.history.Silences, w.ownLoss(l))
		w.decide(l.Server)
	}
}

// NoteCrash records that a server has died under the statement. If that ends the statement, it
// waits for up to two seconds until the other gateways know. tables may be nil.
func (w *Watch) NoteCrash(l blame.Loss, tables *catalog.Catalog) {
	if shared := w.strike(l, tables); shared != nil {
		w.Guard.awaitShared(shared)
	}
}

// strike returns nil if the statement may go on.
func (w *Watch) strike(l blame.Loss, tables *catalog.Catalog) (shared <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isActive {
		return nil
	}
	g, s := w.Guard, w.statement
	w.history.Familiar = g.successes.isFamiliar(&s)
	w.history.Simple = !w.history.Familiar && s.isSimpleRead(tables)
	crashes, shared := g.add(blame.Strike{
		ID: rand.Text(), Subject: s.Subject, Loss: w.ownLoss(l), Values: w.hashValues(),
		Text: fmt.Sprintf("%.200s", s.Text), Familiar: w.history.Familiar, Resent: len(w.history.Crashes) > 0,
		FamiliarValues: g.successes.hasFamiliarValues(&s),
	})
	// Another session's success can withdraw a strike, but must not earn this one a third server.
	w.history.Crashes = append(w.history.Crashes, crashes...)
	w.decide(l.Server)
	if w.refusal == nil {
		return nil
	}
	return shared
}

// ownLoss corrects l for a connection that a transaction had before the statement began.
func (w *Watch) ownLoss(l blame.Loss) blame.Loss {
	if l.Sent.Before(w.began) {
		l.Sent = w.began
	}
	return l
}

func (w *Watch) decide(server string) {
	if w.refusal != nil || w.history.MayResend() {
		return
	}
	s := w.statement
	digest := insight.FormatDigest(s.Digest)
	w.refusal = errcode.New(errcode.CrashSuspected, server, digest)
	w.Guard.cfg.Log.Warn("a server failed under a statement that may be the cause; not sending it again",
		"server", server, "digest", digest, "user", s.User, "database", s.Database, "query", s.Text)
}

// hashValues returns blame.Strike.Values.
func (w *Watch) hashValues() uint64 {
	if w.values != 0 {
		return w.values
	}
	s, hash := &w.statement, hmac.New(sha256.New, []byte("strike "+w.Guard.cfg.Secret()))
	add := func(value []byte) {
		hash.Write(binary.AppendUvarint(nil, uint64(len(value))))
		hash.Write(value)
	}
	slots, ok := parse.Slots(s.SQL, s.Mode)
	if !ok {
		add(s.SQL)
	}
	for _, slot := range slots {
		// A client's retry may have another trace ID in a comment.
		if slot.Kind != parse.SlotComment {
			add(s.SQL[slot.Start:slot.End])
		}
	}
	for _, p := range s.Params {
		add(p.Raw)
	}
	w.values = max(binary.BigEndian.Uint64(hash.Sum(nil)), 1)
	return w.values
}
