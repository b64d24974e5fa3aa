package discovery

import (
	"context"
	"sync"
)

// tasks runs named goroutines, at most one per name. A new task waits for its predecessor to
// return, so that the predecessor's cleanup cannot undo its work. The type is not safe for
// concurrent use. The zero value is ready to use.
type tasks struct {
	wg     sync.WaitGroup
	byName map[string]*task
}

// task is the most recently started goroutine for a name.
type task struct {
	stop    context.CancelFunc
	stopped bool
	done    chan struct{}
}

// start cancels the current task with the given name and runs work after that task returns.
func (t *tasks) start(ctx context.Context, name string, work func(context.Context)) {
	t.stop(name)
	prev := t.byName[name]
	ctx, stop := context.WithCancel(ctx)
	next := &task{stop: stop, done: make(chan struct{})}
	if t.byName == nil {
		t.byName = map[string]*task{}
	}
	t.byName[name] = next
	t.wg.Go(func() {
		defer close(next.done)
		defer stop()
		if prev != nil {
			<-prev.done
		}
		work(ctx)
	})
}

// running reports whether the named task was started and has not been stopped.
func (t *tasks) running(name string) bool { return t.byName[name] != nil && !t.byName[name].stopped }

// stop cancels the named task without waiting for it.
func (t *tasks) stop(name string) {
	if cur := t.byName[name]; cur != nil {
		cur.stopped = true
		cur.stop()
	}
}

// stopOthers cancels the tasks for which keep returns false, and removes finished tasks.
func (t *tasks) stopOthers(keep func(name string) bool) {
	for name, cur := range t.byName {
		if !keep(name) {
			t.stop(name)
		}
		select {
		case <-cur.done:
			delete(t.byName, name)
		default:
		}
	}
}

// stopAll cancels all tasks and waits for them to return.
func (t *tasks) stopAll() {
	for name := range t.byName {
		t.stop(name)
	}
	t.wg.Wait()
}
