// Tests of a generated Go client, against a node with the sample data of run.py. check-go runs them.
package shop

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"testing"
	"unicode/utf8"

	"shop/rondel"
)

var ctx = context.Background()
var client = connect()

func TestEveryKeyIsTheSameInPathsBatchesAndRanges(t *testing.T) {
	keys := []string{"a+b", "a b", "a/b", "a%2Fb", "%", ".", "..", "~.", "a?b#c", "a,b;c", "{key}", "zoë🍵", "\x00\xff"}
	for _, key := range keys {
		item := rondel.BatchItem{Key: bytes(key), Value: bytes(key), Indexes: [][]rondel.Bytes{list("name_bin", key)}}
		must(client.BatchesAPI.BatchPut(ctx, "a+b").BatchPut(rondel.BatchPut{Items: []rondel.BatchItem{item}}).Execute())
	}

	var listed []rondel.Bytes
	query := rondel.RangeQuery{Reverse: rondel.PtrBool(true), Limit: rondel.PtrInt64(5), Select: rondel.PtrString("values")}
	for more := true; more; more = query.Cursor != nil {
		page := must(client.RangesAPI.ReadRange(ctx, "a+b").RangeQuery(query).Execute())
		for _, result := range page.Results {
			equal(t, result.Values[0].Value, result.Key)
			listed = append(listed, result.Key)
		}
		query.Cursor = page.Cursor
	}
	slices.Sort(keys)
	slices.Reverse(keys)
	equal(t, listed, list(keys...))

	for _, key := range keys {
		equal(t, must(client.ObjectsAPI.GetObject(ctx, "a+b", key).ReadQuorum("one").Execute()), []byte(key))
		equal(t, must(client.IndexesAPI.QueryIndexTerm(ctx, "a+b", "name_bin", key).Execute()).Keys, list(key))
		response, _ := client.ObjectsAPI.DeleteObject(ctx, "a+b", key).Execute()
		equal(t, response.StatusCode, 204)
	}
}

func TestSiblingsTouchAndDelete(t *testing.T) {
	for _, value := range []string{"1", "2"} {
		must(client.ObjectsAPI.PutObject(ctx, "carts", "ann").Body([]byte(value)).Execute())
	}
	_, response, _ := client.ObjectsAPI.GetObject(ctx, "carts", "ann").Execute()
	equal(t, response.StatusCode, 300)

	keys := list("ann", "absent")
	read := must(client.BatchesAPI.BatchGet(ctx, "carts").BatchGet(rondel.BatchGet{Keys: keys}).Execute())
	equal(t, statuses(read.Results), []int{300, 404})
	equal(t, len(read.Results[0].ModifiedAtUs), 2)

	touch := client.BatchesAPI.BatchTouch(ctx, "carts").Ttl(3600).BatchTouch(rondel.BatchTouch{Keys: keys})
	equal(t, statuses(must(touch.Execute()).Results), []int{204, 404})

	items := rondel.BatchDelete{Items: []rondel.BatchDeleteItem{{Key: keys[0]}, {Key: keys[1]}}}
	equal(t, statuses(must(client.BatchesAPI.BatchDelete(ctx, "carts").BatchDelete(items).Execute()).Results), []int{204, 404})
}

func TestARangeOfIntegerTerms(t *testing.T) {
	query := rondel.RangeQuery{Index: rondel.PtrString("year_int"), Gt: &rondel.RangeBound{Int64: rondel.PtrInt64(1800)}}
	equal(t, must(client.RangesAPI.ReadRange(ctx, "books").RangeQuery(query).Execute()).Results[0].Term, "1815")

	query.SetSelect("count")
	equal(t, must(client.RangesAPI.ReadRange(ctx, "books").RangeQuery(query).Execute()).Count, 2)
}

func TestSearchWithFacetsAndSeveralFilters(t *testing.T) {
	filters := []string{"year_i:1815", "_yz_rk:emma"}
	title := []string{"title_s"}
	byQuery := client.SearchAPI.Search(ctx, "books").Q("title_s:Emma").Fq(filters).Facet(true).FacetField(title)
	byQuery = byQuery.Stats(true).StatsField([]string{"year_i"}).Hl(true).HlFl(title)
	byForm := client.SearchAPI.SearchByForm(ctx, "books").Q("*:*").Fq(filters).Facet(true).FacetField(title)

	for _, found := range []*rondel.SearchResults{must(byQuery.Execute()), must(byForm.Execute())} {
		equal(t, found.Response.NumFound, 1)
		equal(t, found.FacetCounts.FacetFields["title_s"].([]any)[:2], []any{"Emma", 1})
		equal(t, len(found.FacetCounts.AdditionalProperties), 0)
	}
}

func TestDataTypes(t *testing.T) {
	update := func(bucketType string, change rondel.DataTypeUpdate) string {
		request := client.DataTypesAPI.UpdateDataType(ctx, bucketType, "b", "a+b").DataTypeUpdate(change)
		return string(must(request.Returnbody(true).Execute()).Value)
	}
	equal(t, update("counters", rondel.DataTypeUpdate{Int64: rondel.PtrInt64(1<<53 + 1)}), "9007199254740993")
	equal(t, update("sets", rondel.DataTypeUpdate{SetUpdate: &rondel.SetUpdate{AddAll: list("\xff")}}), `[{"base64":"/w=="}]`)

	var add, remove rondel.MapUpdate
	add.SetUpdate(map[string]rondel.MapUpdateUpdateValue{"n_counter": {Int64: rondel.PtrInt64(2)}})
	equal(t, update("maps", rondel.DataTypeUpdate{MapUpdate: &add}), `{"n_counter":2}`)

	remove.SetRemove(rondel.MapUpdateRemove{String: rondel.PtrString("n_counter")})
	remove.Context = must(client.DataTypesAPI.GetDataType(ctx, "maps", "b", "a+b").Execute()).Context
	equal(t, update("maps", rondel.DataTypeUpdate{MapUpdate: &remove}), "{}")
}

func TestFeeds(t *testing.T) {
	for _, bucketType := range []string{"default", "maps", "strong"} {
		definition := rondel.FeedDefinition{Bucket: bytes("books")}
		definition.SetType(bytes(bucketType))
		name := must(client.FeedsAPI.CreateFeed(ctx, bucketType).FeedDefinition(definition).Execute()).Name

		poll := rondel.FeedPoll{WaitMs: rondel.PtrInt32(1000)}
		for poll.Ack == nil {
			page := must(client.FeedsAPI.PollFeed(ctx, name).FeedPoll(poll).Execute())
			poll.Cursor = &page.Cursor
			for _, change := range page.Changes {
				equal(t, change.HasValue(), bucketType == "maps")
				poll.Ack = append(poll.Ack, change.Receipt)
			}
		}

		poll.SetLimit(0)
		must(client.FeedsAPI.PollFeed(ctx, name).FeedPoll(poll).Execute())
	}
}

func TestATransactionCommitsAndThenIsCancelled(t *testing.T) {
	item := rondel.TransactionItem{Op: "put", Type: bytes("strong"), Bucket: bytes("seats"), Key: bytes("\xff")}
	item.SetValue(bytes(""))
	create := client.TransactionsAPI.Transact(ctx).Transaction(rondel.Transaction{Items: []rondel.TransactionItem{item}})
	equal(t, must(create.Execute()).Results[0].Key, item.Key)

	_, _, err := create.Execute()
	equal(t, err.(*rondel.GenericOpenAPIError).Model().(rondel.TransactionCancellation).Failed[0].Reason, "match_found")
}

func TestErrorsKeepTheirStatusAndCode(t *testing.T) {
	describe := func(_ any, response *http.Response, err error) string {
		return fmt.Sprint(err, ": ", response.Header.Get("X-Rondel-Error"))
	}
	equal(t, describe(client.ObjectsAPI.GetObjectInType(ctx, "absent", "b", "k").Execute()), "404 Not Found: unknown_bucket_type")
	equal(t, describe(client.DataTypesAPI.GetDataType(ctx, "sets", "b", "absent").Execute()), "404 Not Found: not_found")
	equal(t, describe(client.SearchAPI.Search(ctx, "books").Q("(").Execute()), "400 Bad Request: invalid_request")
}

func TestTheOtherResponsesDecode(t *testing.T) {
	must(client.NodeAPI.Ping(ctx).Execute())
	must(client.NodeAPI.ListResources(ctx).Execute())
	must(client.NodeAPI.GetStatistics(ctx).Execute())
	must(client.NodeAPI.GetListeners(ctx).Execute())
	must(client.NodeAPI.GetMembers(ctx).Execute())
	must(client.ObjectsAPI.GetPreflist(ctx, "books", "emma").Execute())
	must(client.ListingsAPI.ListBuckets(ctx).Buckets("true").Execute())
	must(client.ListingsAPI.ListKeys(ctx, "books").Keys("true").Execute())
	must(client.IndexesAPI.QueryIndexRange(ctx, "books", "year_int", "1", "2000").ReturnTerms(true).Execute())
	must(client.PropertiesAPI.GetBucketProperties(ctx, "books").Execute())
	must(client.PropertiesAPI.GetTypeProperties(ctx, "maps").Execute())
	must(client.SearchAPI.ListSearchIndexes(ctx).Execute())
	must(client.SearchAPI.GetSearchSchema(ctx, "_yz_default").Execute())
	must(client.FeedsAPI.ListFeeds(ctx).Execute())

	job := rondel.Job{Inputs: rondel.JobInputs{String: rondel.PtrString("books")}, Query: []rondel.Phase{}}
	must(client.MapreduceAPI.RunJob(ctx).Job(job).Execute())
}

func TestFieldsAndCodesOfLaterReleasesAreAccepted(t *testing.T) {
	later := `{"new":1,"results":[{"new":1,"key":"k","code":"new","values":[{"new":1}]}]}`
	if err := json.Unmarshal([]byte(later), &rondel.BatchResults{}); err != nil {
		t.Error(err)
	}
}

func connect() *rondel.APIClient {
	config := rondel.NewConfiguration()
	config.Servers[0].URL = os.Getenv("RONDEL_URL")
	return rondel.NewAPIClient(config)
}

// bytes uses Base64 unless the text is UTF-8, because Go's JSON encoder would replace invalid bytes.
func bytes(text string) rondel.Bytes {
	if utf8.ValidString(text) {
		return rondel.Bytes{String: &text}
	}
	return rondel.Bytes{Base64: rondel.NewBase64(base64.StdEncoding.EncodeToString([]byte(text)))}
}

func list(texts ...string) (all []rondel.Bytes) {
	for _, text := range texts {
		all = append(all, bytes(text))
	}
	return all
}

func statuses(results []rondel.BatchResult) (all []int32) {
	for _, result := range results {
		all = append(all, result.GetStatus())
	}
	return all
}

func must[T any](value T, _ *http.Response, err error) T {
	if refusal, ok := err.(*rondel.GenericOpenAPIError); ok {
		panic(fmt.Sprintf("%v: %s", err, refusal.Body()))
	} else if err != nil {
		panic(err)
	}
	return value
}

// equal compares values by their JSON, which looks through pointers and unions.
func equal(t *testing.T, got, want any) {
	t.Helper()
	gotJSON, err := json.Marshal(got)
	wantJSON, _ := json.Marshal(want)
	if err != nil || !slices.Equal(gotJSON, wantJSON) {
		t.Errorf("got %s, want %s", gotJSON, wantJSON)
	}
}
