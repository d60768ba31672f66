<?xml version="1.0" encoding="UTF-8"?>
<!-- Indexes every field by its JSON type. A query that names no field searches all strings, through `text`. -->
<schema name="_auto" version="1.5">
  <fields>
    <dynamicField name="*" type="auto"/>
    <field name="text" type="text_general" multiValued="true"/>
  </fields>
  <copyField source="*" dest="text"/>
  <uniqueKey>_yz_id</uniqueKey>
  <types>
    <fieldType name="auto" class="rondel.AutoField"/>
    <fieldType name="text_general" class="solr.TextField">
      <analyzer>
        <tokenizer class="solr.StandardTokenizerFactory"/>
        <filter class="solr.LowerCaseFilterFactory"/>
      </analyzer>
    </fieldType>
  </types>
</schema>
